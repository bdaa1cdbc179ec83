//! Tells the operator how to import a data directory that etcd has run on.
//!
//! Following the advice on every machine must produce a single cluster, so the membership comes
//! from etcd's database and the token is fixed. The local configuration is unreliable for this:
//! kubeadm lists one, two and three members in the manifests of three nodes, and a member that
//! joined later needs no token.

use super::server_config::ServerConfig;
use detcd_env::Disk;
use detcd_env::escape::shell_word;
use detcd_storage::etcd_wal::InitialMember;
use detcd_storage::{BackupFile, initial_cluster};
use std::path::Path;

/// Returns the import instructions for this machine. `database` is etcd's database file, which may
/// be missing or corrupt.
pub(crate) async fn import_advice(
    disk: &dyn Disk,
    config: &ServerConfig,
    database: &Path,
) -> String {
    // Pass `true` to skip checksum verification, because a database in a data directory has no
    // checksum.
    let voters = match BackupFile::open(disk, database, true).await {
        Ok(file) => file.voters().await.unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    advice(config, database, &voters)
}

/// Formats the advice, including the import command. `voters` comes from etcd's database, and is
/// empty if the database is unreadable.
fn advice(config: &ServerConfig, database: &Path, voters: &[InitialMember]) -> String {
    let root = quoted(&config.data_dir);

    // Find this member in etcd's database: by its name, or else by a peer URL.
    let own_urls = config.peer_urls();
    let own = voters.iter().find(|voter| voter.name == config.name);
    let own = own.or_else(|| {
        voters.iter().find(|voter| voter.peer_urls.iter().any(|url| own_urls.contains(url)))
    });
    let (name, urls, cluster) = match own {
        Some(own) => (&own.name, &own.peer_urls, initial_cluster(voters)),
        None => (&config.name, &own_urls, "ALL_MEMBERS".to_string()),
    };

    // A single-member cluster can import its own database. In a larger cluster, all members must
    // import the same file.
    let (file, steps) = match (own, voters.len()) {
        (Some(_), 1) => {
            let steps = "If etcd crashed, its database lacks the latest writes, so start and stop \
                         etcd once more first. To import it, run:";
            (quoted(database), steps.to_string())
        }
        _ => (format!("{root}/import.db"), steps_for_several(config, own.is_some())),
    };

    let wal = config.wal_dir.as_ref().map(|dir| format!(" --wal-dir {}.detcd", quoted(dir)));
    let start = match &wal {
        Some(flag) => format!("Then start detcd with{flag}"),
        None => "Then start detcd with the same settings".to_string(),
    };
    let keep = if database.starts_with(&config.data_dir) {
        format!("mv {root}/member {root}/member.etcd && ")
    } else {
        String::new()
    };

    format!(
        "{steps}\n  detcdutl snapshot restore --skip-hash-check {file} --name {name} \
         --initial-cluster {cluster} --initial-cluster-token from-etcd \
         --initial-advertise-peer-urls {urls} --data-dir {root}/import{wal} && \
         {keep}mv {root}/import/member {root}/member\n{start}. See docs/tutorials/migration.md",
        name = shell_word(name),
        cluster = shell_word(&cluster),
        urls = shell_word(&urls.join(",")),
        wal = wal.unwrap_or_default(),
    )
}

/// The instructions that precede the import command, if the cluster may have several members.
fn steps_for_several(config: &ServerConfig, knows_members: bool) -> String {
    let members = if knows_members {
        "The member list comes from the local etcd database"
    } else {
        "This member is not a voter in any readable local database. Replace ALL_MEMBERS with \
         NAME=PEER_URL,... for all members (etcdctl member list), using the same list on each"
    };
    format!(
        "etcd and detcd can't be members of the same cluster, so all members must migrate \
         together from ONE file, because their own databases differ.\n\
         1. Stop the clients, save a snapshot (etcdctl snapshot save import.db), and stop all \
         etcd members. If etcd no longer runs, take member/snap/db from the member with the \
         highest revision (detcdutl snapshot status), which may lack the last writes.\n\
         2. Copy that file to {}/import.db on every member.\n\
         3. Run this on every member, each with its own name, peer URL and directories. {members}:",
        quoted(&config.data_dir)
    )
}

fn quoted(path: &Path) -> String {
    shell_word(&path.to_string_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_config::url::Url;

    fn advice_for(name: &str, voters: &[&str]) -> String {
        let urls = |name: &str| vec![format!("https://{name}:2380")];
        let voter =
            |name: &&str| InitialMember { id: 1, name: name.to_string(), peer_urls: urls(name) };
        let mut config = ServerConfig::default();
        config.base.name = name.to_string();
        config.base.data_dir = "/d".into();
        config.base.initial_cluster = vec![(name.to_string(), urls(name))];
        config.base.initial_advertise_peer_urls = vec![Url::parse(&urls(name)[0]).unwrap()];
        let voters: Vec<InitialMember> = voters.iter().map(voter).collect();
        advice(&config, Path::new("/d/member/snap/db"), &voters)
    }

    #[test]
    fn only_a_single_member_imports_its_own_database() {
        let alone = advice_for("a", &["a"]);
        assert!(alone.contains("--skip-hash-check /d/member/snap/db --name a"), "{alone}");
        let first = advice_for("a", &["b", "a"]);
        let words = "/d/import.db --name a --initial-cluster a=https://a:2380,b=https://b:2380 ";
        assert!(first.contains(words), "{first}");
    }

    #[test]
    fn names_from_the_database_stay_single_words() {
        let advice = advice_for("a", &["a", "b; c"]);
        assert!(advice.contains("--initial-cluster 'a=https://a:2380,b; c=https:"), "{advice}");
    }

    #[test]
    fn import_advice_does_not_infer_membership_from_config() {
        for voters in [&[][..], &["b"]] {
            let advice = advice_for("a", voters);
            assert!(advice.contains("--initial-cluster ALL_MEMBERS "), "{advice}");
        }
    }
}
