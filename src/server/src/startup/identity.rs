//! Checks that a data directory belongs to the member that is started on it.
//!
//! The member ID is stored in the WAL, so the directory, not `--name`, determines which member
//! runs. etcd accepts and publishes any name, which allows renaming members but also starting `m3`
//! on the data of `m2`. `m2` then responds at an address where its peers expect `m3`. detcd rejects
//! this if the configuration lists both members.

use super::server_config::ServerConfig;
use super::start_error::StartError;
use detcd_state::membership::{Members, member_id};

/// Checks the name of this member against its data. `own_id` is the ID in the log.
///
/// # Errors
/// Fails if the data belongs to another member in `--initial-cluster`.
pub(crate) fn check(
    config: &ServerConfig,
    own_id: u64,
    members: &Members,
) -> Result<(), StartError> {
    let recorded = members.get(own_id).filter(|member| !member.name.is_empty());
    let owner = match recorded {
        Some(member) if member.name == config.name => return Ok(()),
        Some(member) => Some(member.name.as_str()),
        // No name has been published yet, but an initial member's name can be found from its ID.
        None => initial_member(config, own_id).filter(|name| *name != config.name),
    };
    let Some(owner) = owner else { return Ok(()) };

    // If the configuration lists both names, assume that the data directories were mixed up. Treat
    // it as a rename only if the stored peer URLs match those configured for the new name.
    if let Some(theirs) = listed_urls(config, owner)
        && let Some(own) = listed_urls(config, &config.name)
        && recorded.is_none_or(|member| member.peer_urls != own)
        && !config.force_new_cluster
    {
        return Err(StartError::Config(format!(
            "the data directory {dir} belongs to member {owner} ({urls}), not to {name}: start \
             {name} with its own --data-dir, or start {owner} here with --name {owner} and its \
             URLs",
            dir = config.data_dir.display(),
            urls = theirs.join(","),
            name = config.name,
        )));
    }

    let dir = config.data_dir.display();
    let name = &config.name;
    tracing::warn!("renaming the member in {dir} from {owner} to {name}");
    Ok(())
}

/// The peer URLs that `--initial-cluster` lists for the member `name`.
fn listed_urls<'a>(config: &'a ServerConfig, name: &str) -> Option<&'a [String]> {
    let (_, urls) = config.initial_cluster.iter().find(|(listed, _)| listed == name)?;
    Some(urls)
}

/// The name of the initial member with this ID, if the settings still name it.
fn initial_member(config: &ServerConfig, id: u64) -> Option<&str> {
    let token = &config.initial_cluster_token;
    let mut initial_members = config.initial_cluster.iter();
    initial_members
        .find(|(_, urls)| member_id(urls, token, None) == id)
        .map(|(name, _)| name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_proto::raftpb::Member;

    fn url(number: u64) -> Vec<String> {
        vec![format!("http://10.0.0.{number}:2380")]
    }

    /// Starts a member called `name` on the data of `m2`, of a cluster of three. `published` is the
    /// name that `m2` has published.
    fn start(name: &str, published: &str, cluster: &[(&str, u64)]) -> Result<(), String> {
        let mut config = ServerConfig::default();
        config.base.name = name.to_string();
        config.base.initial_cluster =
            cluster.iter().map(|(n, at)| (n.to_string(), url(*at))).collect();
        let id = member_id(&url(2), &config.initial_cluster_token, None);
        let member = Member { id, name: published.into(), peer_urls: url(2), ..Member::default() };
        check(&config, id, &Members::of([member])).map_err(|error| error.to_string())
    }

    #[test]
    fn data_dir_of_another_member_is_rejected() {
        let three = [("m1", 1), ("m2", 2), ("m3", 3)];
        for published in ["m2", ""] {
            assert_eq!(start("m2", published, &three), Ok(()));
            let rejected = start("m3", published, &three).unwrap_err();
            assert!(rejected.contains("belongs to member m2 (http://10.0.0.2:2380)"), "{rejected}");
        }
    }

    #[test]
    fn a_member_may_be_renamed() {
        // The settings have the new name, still have the old one, or name only this member.
        assert_eq!(start("db2", "m2", &[("m1", 1), ("db2", 2), ("m3", 3)]), Ok(()));
        assert_eq!(start("db2", "m2", &[("m1", 1), ("m2", 2), ("m3", 3)]), Ok(()));
        assert_eq!(start("db2", "", &[("m1", 1), ("m2", 2), ("m3", 3)]), Ok(()));
        assert_eq!(start("db2", "m2", &[("db2", 9)]), Ok(()));
        // Two members have exchanged their names, and each kept its URL.
        assert_eq!(start("m3", "m2", &[("m1", 1), ("m3", 2), ("m2", 3)]), Ok(()));
    }
}
