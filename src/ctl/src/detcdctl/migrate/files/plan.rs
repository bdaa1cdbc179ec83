//! Derives detcd's flags for each step from etcd's settings and members.

use super::error::{Error, Result};
use super::etcd::{self, Etcd, Flags, url_at};
use detcd_config::settings::ConfigError;
use detcd_config::url::{self, Url};
use detcd_proto::etcdserverpb::{Member, MemberListResponse};

/// Added to etcd's client port to get the private port to which etcd moves while detcd proxies it.
const PRIVATE_OFFSET: u16 = 10_000;
/// Added to etcd's ports to get those that detcd uses while both run on one node.
const OWN_OFFSET: u16 = 20_000;

/// etcd 3.5 to 3.7 refuse to start if their data directory has a file of this name. The final step
/// creates it, so that etcd's old settings can neither serve old data nor found an empty cluster.
pub(super) const ETCD_BLOCKER: &str = "proxy";

/// The member list, as this node's etcd has returned it.
pub(super) struct Reached {
    /// The URL at which etcd has responded with a valid certificate.
    pub(super) url: Url,
    pub(super) list: MemberListResponse,
}

/// detcd's flags for each step, and the URLs that scripts need. It is the same for a pod and for a
/// service. Lists of URLs are separated by commas.
pub(super) struct Plan {
    /// The flags for the step `follow`, in which detcd copies etcd's data.
    pub(super) follow: Flags,
    /// The flags for the step `front`, in which detcd also proxies etcd's original client ports.
    pub(super) front: Flags,
    /// The flags for the step `final`, in which detcd replaces etcd.
    pub(super) last: Flags,
    /// etcd's `--listen-client-urls` while detcd is in front.
    pub(super) private_listen_urls: String,
    /// Where this machine reaches etcd's original client port.
    pub(super) public_url: String,
    /// Where it reaches detcd's own client port.
    pub(super) own_url: String,
    /// detcd's client URLs on all nodes, while it runs beside etcd.
    pub(super) endpoints: String,
}

impl Plan {
    /// Derives detcd's flags for all three steps. `credentials` are the `--follow-...` flags with
    /// which it logs in to etcd. Fails if the server would refuse the flags of any step.
    pub(super) fn new(
        etcd: &Etcd,
        reached: &Reached,
        credentials: &Flags,
        data_dir: &str,
    ) -> Result<Plan> {
        let config = &etcd.config;
        let members = &reached.list.members;
        let member = own_member(etcd, &reached.list)?;
        let cluster_id = reached.list.header.unwrap_or_default().cluster_id;

        // In the end, detcd has all of etcd's addresses. With `existing`, a member whose directory
        // is empty, for example because a disk is not mounted, fails instead of founding a cluster.
        let mut last = etcd.flags.clone();
        last.insert("name", config.name.clone());
        last.insert("data-dir", data_dir.to_string());
        last.insert("advertise-client-urls", member.client_ur_ls.join(","));
        last.insert("initial-advertise-peer-urls", member.peer_ur_ls.join(","));
        last.insert("initial-cluster", initial_cluster(members, 0)?);
        last.insert("initial-cluster-state", "existing".to_string());
        last.insert("initial-cluster-token", format!("detcd-{cluster_id:x}"));

        // Until then, it runs beside etcd on ports of its own.
        let mut beside = last.clone();
        beside.extend(credentials.clone());
        beside.insert("initial-cluster", initial_cluster(members, OWN_OFFSET)?);
        for (flag, urls) in [
            ("initial-advertise-peer-urls", member.peer_ur_ls.clone()),
            ("listen-peer-urls", url::texts(&config.listen_peer_urls)),
            ("listen-client-urls", url::texts(&config.listen_client_urls)),
            ("listen-metrics-urls", url::texts(&config.listen_metrics_urls)),
        ] {
            if !urls.is_empty() {
                beside.insert(flag, shift_all(&urls, OWN_OFFSET)?);
            }
        }

        // Only this step founds a cluster. It takes no writes, and has no address that clients use.
        let mut follow = beside.clone();
        follow.insert("initial-cluster-state", "new".to_string());
        follow.insert("advertise-client-urls", shift_all(&member.client_ur_ls, OWN_OFFSET)?);
        follow.insert("follow", reached.url.text.clone());

        // In the step `front`, detcd listens on etcd's client URLs and forwards to its private one.
        let listen_urls = url::texts(&config.listen_client_urls);
        let private_url = shift(&reached.url.text, PRIVATE_OFFSET)?;
        let mut front = beside;
        front.insert("follow", private_url.clone());
        front.insert("forward-url", private_url.clone());
        front.insert("listen-front-urls", listen_urls.join(","));

        for flags in [&follow, &front, &last] {
            etcd::parse(flags)?;
        }

        // A host name can't be bound. It leads to one of the addresses that etcd has now.
        let private_listen_urls = match reached.url.ip() {
            Some(_) => private_url,
            None => shift_all(&listen_urls, PRIVATE_OFFSET)?,
        };
        let client_urls: Vec<_> = members.iter().flat_map(|it| it.client_ur_ls.clone()).collect();
        Ok(Plan {
            follow,
            front,
            last,
            private_listen_urls,
            public_url: reached.url.text.clone(),
            own_url: shift(&reached.url.text, OWN_OFFSET)?,
            endpoints: shift_all(&client_urls, OWN_OFFSET)?,
        })
    }
}

/// The member that has responded, which must be the one whose settings were read.
fn own_member<'a>(etcd: &Etcd, list: &'a MemberListResponse) -> Result<&'a Member> {
    let id = list.header.unwrap_or_default().member_id;
    let member = list.members.iter().find(|member| member.id == id).ok_or(Error::NotVoter(id))?;
    if member.name != etcd.config.name {
        let expected = etcd.config.name.clone();
        return Err(Error::OtherMember { expected, found: member.name.clone() });
    }
    Ok(member)
}

/// Builds `--initial-cluster` from the member list, with `offset` added to each port. etcd's own
/// flag can't be used, because it lacks the members that have joined later.
fn initial_cluster(members: &[Member], offset: u16) -> Result<String> {
    let mut entries = Vec::new();
    for member in members {
        if member.is_learner || member.client_ur_ls.is_empty() {
            return Err(Error::NotVoter(member.id));
        }
        for url in &member.peer_ur_ls {
            entries.push(format!("{}={}", member.name, shift(url, offset)?));
        }
    }
    entries.sort();
    Ok(entries.join(","))
}

/// Adds to the port of a URL.
fn shift(text: &str, offset: u16) -> Result<String> {
    let url = Url::parse(text).map_err(|error| ConfigError::Invalid(error.to_string()))?;
    match url.port.checked_add(offset) {
        Some(port) if url.socket_path().is_none() => Ok(url_at(&url, &url.host, port).text),
        Some(_) | None => Err(Error::Port(url.text)),
    }
}

fn shift_all(urls: &[String], offset: u16) -> Result<String> {
    let shifted: Result<Vec<String>> = urls.iter().map(|url| shift(url, offset)).collect();
    Ok(shifted?.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_config::flags::Given;

    const GUARD: [(&str, &str); 12] = [
        ("cert-file", "server.crt"),
        ("key-file", "server.key"),
        ("client-cert-auth", "true"),
        ("client-crl-file", "clients.crl"),
        ("trusted-ca-file", "ca.crt"),
        ("tls-min-version", "TLS1.3"),
        ("peer-cert-file", "peer.crt"),
        ("peer-key-file", "peer.key"),
        ("peer-client-cert-auth", "true"),
        ("peer-crl-file", "peers.crl"),
        ("peer-trusted-ca-file", "peer-ca.crt"),
        ("peer-cert-allowed-cn", "member"),
    ];

    /// The plan for a member whose certificate is valid only for its host name.
    fn plan(listen_client_urls: &str, others: &[Member]) -> Result<Plan> {
        let mut given = Given::default();
        for (name, value) in GUARD {
            given.set(name, value);
        }
        given.set("listen-client-urls", listen_client_urls);
        given.set("listen-peer-urls", "https://[fd00::1]:2380");

        let url = Url::parse("https://db.example:2379").unwrap();
        let mut list = MemberListResponse::default();
        list.members.push(Member {
            name: "default".into(),
            client_ur_ls: vec![url.text.clone()],
            peer_ur_ls: vec!["https://[fd00::1]:2380".into()],
            ..Member::default()
        });
        list.members.extend_from_slice(others);
        Plan::new(&Etcd::new(given)?, &Reached { url, list }, &Flags::new(), "/data")
    }

    #[test]
    fn every_step_is_guarded_like_etcd() {
        let plan = plan("https://0.0.0.0:2379", &[]).unwrap();
        for flags in [plan.follow, plan.front, plan.last] {
            for (name, value) in GUARD {
                assert_eq!(flags[name], value);
            }
        }
    }

    #[test]
    fn a_host_name_is_dialed_but_not_bound() {
        let plan = plan("https://0.0.0.0:2379", &[]).unwrap();
        assert_eq!(plan.private_listen_urls, "https://0.0.0.0:12379");
        assert_eq!(plan.front["follow"], "https://db.example:12379");
        assert_eq!(plan.front["initial-cluster"], "default=https://[fd00::1]:22380");
    }

    #[test]
    fn what_would_fail_in_a_later_step_is_refused_now() {
        let mixed = plan("http://127.0.0.1:2379,https://192.0.2.1:2379", &[]);
        assert!(mixed.is_err_and(|error| error.to_string().contains("guarded like its source")));

        let unstarted = Member { id: 7, ..Member::default() };
        assert!(matches!(plan("https://0.0.0.0:2379", &[unstarted]), Err(Error::NotVoter(7))));
    }
}
