//! Decides what is wrong with a cluster, from what its members say. It advises a restore only
//! where there is proof that no member has the data.

use crate::backups::table::size;
use crate::detcdctl::availability;
use crate::detcdctl::finding::Severity::{Advice, Broken, Warning};
use crate::detcdctl::finding::{Finding, Report};
use crate::detcdctl::metrics::Metrics;
use crate::detcdctl::migration_metrics::Migration;
use crate::detcdctl::probe::{Responses, Seen};
use std::collections::{BTreeMap, BTreeSet};

const NO_LEADER: &str = "docs/runbooks/no-leader.md";
const SPACE: &str = "docs/runbooks/space-exceeded.md";
const CORRUPTION: &str = "docs/runbooks/corruption.md";
const DIAGNOSE: &str = "docs/diagnose.md";
const INSTALL: &str = "docs/install.md";
const LIMITS: &str = "docs/limits.md";
const MEMBERS: &str = "docs/members.md";
const UPGRADES: &str = "docs/upgrades.md";
const TLS: &str = "docs/tls.md";
const USERS: &str = "docs/users.md";

const FEWER_KEYS: &str = "Compact (detcdctl compaction REVISION), if need be after deleting keys, \
                          or give all members more memory.";

/// Limits beyond which something is reported.
const SYNC_SECONDS_MAX: f64 = 0.01;
const ROUND_TRIP_SECONDS_MAX: f64 = 0.15;
const QUOTA_SHARE_MAX: f64 = 0.8;
const FILES_SHARE_MAX: f64 = 0.8;
const MEMORY_SHARE_MAX: f64 = 0.9;
const CLOCK_SECONDS_MAX: f64 = 2.0;
const LAG_ENTRIES_MAX: u64 = 5000;
const CHANGES_AN_HOUR_MAX: f64 = 3.0;
const CERTIFICATE_DAYS_MIN: f64 = 30.0;
/// Fewer measurements say nothing about the slowest of a hundred.
const MEASUREMENTS_MIN: f64 = 200.0;

/// All that is wrong, the worst first. `needs_login` tells whether authentication is on, and `now`
/// is the Unix time.
pub(crate) fn diagnose(seen: &[Seen], needs_login: Option<bool>, now: f64) -> Vec<Finding> {
    let mut report = Report::default();
    errors(seen, &mut report);
    availability::diagnose(seen, &mut report);
    space(seen, &mut report);
    unequal_memory(seen, &mut report);
    for one in seen {
        if let Some(metrics) = &one.metrics {
            corrupt_files(one, metrics, &mut report);
            violations(one, metrics, &mut report);
            set_aside(one.name(), metrics, &mut report);
            misaddressed_members(one.name(), metrics, &mut report);
            speed(one.name(), metrics, now, &mut report);
            resources(one.name(), metrics, now, &mut report);
        }
    }
    let migrations = seen.iter().filter_map(|one| Migration::of(one.metrics.as_ref()?));
    Migration::worst(migrations).iter().for_each(|migration| migration.report(&mut report));
    differences(seen, &mut report);
    two_leaders(seen, &mut report);
    foreign_members(seen, &mut report);
    size_of_cluster(seen, &mut report);
    exposure(seen, needs_login, &mut report);
    report.0.sort_by_key(|finding| finding.severity);
    report.0
}

fn responding(seen: &[Seen]) -> impl Iterator<Item = (&Seen, &Responses)> {
    seen.iter().filter_map(|one| Some((one, one.responses.as_ref().ok()?)))
}

fn is_voter(one: &&Seen) -> bool {
    one.member.as_ref().is_none_or(|member| !member.is_learner)
}

/// The errors that members report. Alarms concern the whole cluster, so all members report them.
fn errors(seen: &[Seen], report: &mut Report) {
    let errors: BTreeSet<&str> =
        responding(seen).flat_map(|(_, a)| &a.status.errors).map(String::as_str).collect();
    let has_nospace = errors.iter().any(|error| error.contains("alarm:NOSPACE"));
    // A member keeps its alarm until its keys are a tenth below their bound.
    let out_of_memory = seen.iter().find(|one| one.metrics.as_ref().map(key_share) >= Some(0.9));
    if has_nospace && let Some(one) = out_of_memory {
        let what = format!("The keys fill the memory of {}, so writes are refused.", one.name());
        report.add(Broken, LIMITS, what, FEWER_KEYS);
    } else if has_nospace {
        let what = "The quota is exceeded, so writes are refused.".to_string();
        let remedy =
            "Compact, then end the alarm: detcdctl compaction REVISION; detcdctl alarm disarm";
        report.add(Broken, SPACE, what, remedy);
    }
    if errors.iter().any(|error| error.contains("alarm:CORRUPT")) {
        let what = "The alarm CORRUPT is raised, so reads and writes are refused.".to_string();
        let remedy = "Compare the members: detcdctl endpoint hashkv --cluster";
        report.add(Broken, CORRUPTION, what, remedy);
    } else if responding(seen).next().is_none()
        && seen.iter().filter_map(|one| one.metrics.as_ref()).any(|it| it.has_alarm("CORRUPT"))
    {
        let what = "The alarm CORRUPT is raised: no majority of the members has the same data.";
        let remedy = "Keep all data directories. Members that are verifying can be compared after \
                      a start without InitialCorruptCheck.";
        report.add(Broken, CORRUPTION, what.to_string(), remedy);
    }
    for one in seen {
        let name = one.name();
        let mut errors = one.responses.iter().flat_map(|responses| &responses.status.errors);
        if errors.any(|error| error.contains("needs --follow")) {
            let what = format!("{name}: it has no --follow, but the migration is not finished.");
            report.add(Broken, "docs/switch.md", what, "Give it the flags again.");
        }

        // The state `disk-full` has a finding of its own.
        if one.has_full_disk() && one.state() != Some("disk-full") {
            let remedy = "Make space on the file system of its data directory.";
            report.add(Broken, SPACE, format!("{name}: its disk is full."), remedy);
        }
    }
}

fn corrupt_files(one: &Seen, metrics: &Metrics, report: &mut Report) {
    if metrics.value("detcd_damaged_runs").unwrap_or(0.0) == 0.0 {
        return;
    }
    let (how, remedy) =
        match one.responses.as_ref().is_ok_and(|responses| responses.members.len() == 1) {
            true => (
                "there is no other member to repair them",
                "Reads of the missing values fail. Restore them from a backup.",
            ),
            false => (
                "not repaired yet",
                "It fetches the missing values from the other members. Start those that are down.",
            ),
        };
    report.add(
        Broken,
        CORRUPTION,
        format!("{}: files are corrupt, and {how}.", one.name()),
        remedy,
    );
}

fn violations(one: &Seen, metrics: &Metrics, report: &mut Report) {
    if metrics.value("detcd_raft_violations_total").unwrap_or(0.0) > 0.0 {
        let what = format!(
            "{} has found proof, since its start, that a member has lost entries of its log.",
            one.name()
        );
        let remedy = "Its log names that member and the remedy. Read it before you start a member.";
        report.add(Warning, CORRUPTION, what, remedy);
    }
}

fn set_aside(name: &str, metrics: &Metrics, report: &mut Report) {
    let bytes = metrics.value("detcd_set_aside_bytes").unwrap_or(0.0);
    if bytes > 0.0 {
        let what = format!(
            "{name} has set {} of old data aside. If other members were damaged or restored too, \
             it may hold writes that the cluster lacks.",
            size(bytes as u64)
        );
        let remedy = "See why, before you remove it: detcdutl set-aside list --data-dir DIR";
        report.add(Warning, "docs/set-aside.md", what, remedy);
    }
}

fn misaddressed_members(name: &str, metrics: &Metrics, report: &mut Report) {
    if metrics.value("detcd_misaddressed_members").unwrap_or(0.0) > 0.0 {
        let what = format!("{name} hears from a member that it can't dial at its peer URL.");
        let remedy = "Its log names that member. Correct the URL with member update, or open the \
                      firewall.";
        report.add(Warning, "docs/members.md", what, remedy);
    }
}

/// Two empty members can form a cluster that looks healthy, and refuse the third, which has data.
fn foreign_members(seen: &[Seen], report: &mut Report) {
    let witness = seen.iter().find(|one| {
        one.metrics.as_ref().and_then(|metrics| metrics.value("detcd_foreign_members")) > Some(0.0)
    });
    let Some(witness) = witness else { return };

    let what = format!(
        "A member that {} expects belongs to another cluster. If a backup was restored on only \
         some members, the others do not have its data.",
        witness.name()
    );
    let remedy = "To go on from the backup, stop all members, move their data aside (detcdutl \
                  move-aside), and restore it on each. To keep the running cluster instead, let \
                  that one member join it again.";
    report.add(Broken, "docs/runbooks/disaster.md", what, remedy);
}

/// A term has one leader, so members that name different ones have different histories.
fn two_leaders(seen: &[Seen], report: &mut Report) {
    let led = || responding(seen).filter(|(_, responses)| responses.status.leader != 0);
    for (one, Responses { status, .. }) in led() {
        let rival = led().find(|(other, responses)| {
            let is_same_term = responses.status.raft_term == status.raft_term;
            is_same_term
                && other.cluster_id() == one.cluster_id()
                && responses.status.leader != status.leader
        });
        if let Some((other, _)) = rival {
            let (one, other, term) = (one.name(), other.name(), status.raft_term);
            let what = format!("{one} and {other} name different leaders of term {term}.");
            let remedy = "The cluster has two histories. Stop its clients, and keep all data \
                        directories.";
            return report.add(Broken, CORRUPTION, what, remedy);
        }
    }
}

/// All members have about the same data, so one of them speaks for all.
fn space(seen: &[Seen], report: &mut Report) {
    let share = |responses: &Responses| {
        let (used, quota) = (responses.status.db_size, responses.status.db_size_quota);
        if quota > 0 { used as f64 / quota as f64 } else { 0.0 }
    };
    let fullest = responding(seen).max_by(|a, b| share(a.1).total_cmp(&share(b.1)));
    let Some((one, responses)) = fullest else { return };
    let share = share(responses);
    if share > QUOTA_SHARE_MAX && share < 1.0 {
        let used = size(u64::try_from(responses.status.db_size).unwrap_or(0));
        let what = format!("{}: {:.0}% of the quota is used ({used}).", one.name(), share * 100.0);
        let remedy =
            "Keep less history (--auto-compaction-retention), or raise --quota-backend-bytes.";
        report.add(Warning, SPACE, what, remedy);
    }
}

fn speed(name: &str, metrics: &Metrics, now: f64, report: &mut Report) {
    let slowest = |name: &str| {
        let times = metrics.histogram(name);
        times.quantile(0.99).filter(|_| times.count() >= MEASUREMENTS_MIN).unwrap_or(0.0)
    };
    let sync = slowest("etcd_disk_wal_fsync_duration_seconds");
    if sync > SYNC_SECONDS_MAX {
        let ms = sync * 1000.0;
        let what =
            format!("{name}: its disk is slow. The slowest 1% of its syncs take {ms:.0} ms.");
        let remedy = "Every write waits for it. Use a local SSD, and nothing else on it.";
        report.add(Warning, NO_LEADER, what, remedy);
    }
    let trip = slowest("etcd_network_peer_round_trip_time_seconds");
    if trip > ROUND_TRIP_SECONDS_MAX {
        let ms = trip * 1000.0;
        let what = format!("{name}: the network is slow. 1% of its round trips take {ms:.0} ms.");
        let remedy =
            "Raise --heartbeat-interval and --election-timeout, or move the members closer.";
        report.add(Warning, NO_LEADER, what, remedy);
    }
    let began = metrics.value("process_start_time_seconds").unwrap_or(now);
    let changes = metrics.value("etcd_server_leader_changes_seen_total").unwrap_or(0.0);
    let hours = ((now - began) / 3600.0).max(1.0);
    if changes / hours > CHANGES_AN_HOUR_MAX {
        let what = format!("{name}: it has seen {changes} changes of leader in {hours:.0} hours.");
        let remedy = "Look at the disks, the network and the CPUs at these times.";
        report.add(Warning, NO_LEADER, what, remedy);
    }
}

fn resources(name: &str, metrics: &Metrics, now: f64, report: &mut Report) {
    let value = |name: &str| metrics.value(name).unwrap_or(0.0);
    let (open, max) = (value("process_open_fds"), value("process_max_fds"));
    if open > max * FILES_SHARE_MAX {
        let what = format!("{name}: {open} files and connections are open, of {max}.");
        let remedy = "Find the client that opens so many, or raise the limit (LimitNOFILE).";
        report.add(Warning, INSTALL, what, remedy);
    }
    let (used, limit) = (value("process_resident_memory_bytes"), value("detcd_memory_limit_bytes"));
    if limit > 0.0 && used > limit * MEMORY_SHARE_MAX {
        let what = format!(
            "{name}: it uses {} of its {} of memory.",
            size(used as u64),
            size(limit as u64)
        );
        report.add(
            Warning,
            LIMITS,
            what,
            "Give it more memory, or keep fewer keys and less history.",
        );
    }
    if key_share(metrics) > QUOTA_SHARE_MAX {
        let what = format!(
            "{name}: its keys take {} of memory. At {}, writes are refused.",
            size(value("detcd_key_memory_bytes") as u64),
            size(value("detcd_key_memory_quota_bytes") as u64)
        );
        report.add(Warning, LIMITS, what, FEWER_KEYS);
    }
    let limited = metrics.limited_clients().map(|(client, action)| format!("{client} ({action})"));
    let limited = limited.collect::<Vec<_>>().join(", ");
    if !limited.is_empty() {
        let what = format!("{name}: clients were limited in the last minute: {limited}.");
        let remedy = "Look at these programs. If they need that much, raise the limits.";
        report.add(Warning, LIMITS, what, remedy);
    }
    let end = metrics.lowest("detcd_certificate_end_timestamp_seconds");
    let days = end.map_or(f64::INFINITY, |end| (end - now) / 86_400.0);
    let remedy = "Replace the file. The member reads it again by itself.";
    if days < 0.0 {
        report.add(Broken, TLS, format!("{name}: a certificate has ended."), remedy);
    } else if days < CERTIFICATE_DAYS_MIN {
        report.add(Warning, TLS, format!("{name}: a certificate ends in {days:.0} days."), remedy);
    }
}

/// How much of the memory for keys is in use; 1 raises the alarm NOSPACE.
fn key_share(metrics: &Metrics) -> f64 {
    match metrics.value("detcd_key_memory_quota_bytes") {
        Some(quota) if quota > 0.0 => {
            metrics.value("detcd_key_memory_bytes").unwrap_or(0.0) / quota
        }
        Some(_) | None => 0.0,
    }
}

/// The leader's limit decides how many keys all members must hold.
fn unequal_memory(seen: &[Seen], report: &mut Report) {
    let limits = seen.iter().filter_map(|one| {
        Some((one.metrics.as_ref()?.value("detcd_memory_limit_bytes")? as u64, one.name()))
    });
    let limits: BTreeSet<(u64, &str)> = limits.collect();
    let Some(((least, small), (most, large))) = limits.first().zip(limits.last()) else { return };

    // Machines of one type differ by what their kernels reserve.
    if *least < most / 10 * 9 {
        let what = format!(
            "The memory limits are unequal: {small} has {}, and {large} has {}.",
            size(*least),
            size(*most)
        );
        let remedy = "Give all members the same. One whose keys do not fit stops.";
        report.add(Warning, LIMITS, what, remedy);
    }
}

/// Members that run different builds of detcd, which report the same version of etcd's API.
fn builds(seen: &[Seen], report: &mut Report) {
    let mut names: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for one in seen {
        if let Some(version) = &one.version {
            names.entry(version).or_default().push(one.name());
        }
    }
    if names.len() > 1 {
        let builds =
            names.iter().map(|(version, names)| format!("{version} on {}", names.join(", ")));
        let what =
            format!("An upgrade is half finished: {}.", builds.collect::<Vec<_>>().join("; "));
        let remedy = "Restart the remaining members with the same version, one at a time.";
        report.add(Warning, UPGRADES, what, remedy);
    }
}

/// Troubles that show only when members are compared.
fn differences(seen: &[Seen], report: &mut Report) {
    let all = || responding(seen);
    let clusters: BTreeSet<u64> = seen.iter().filter_map(Seen::cluster_id).collect();
    if clusters.len() > 1 {
        let named = |one: &Seen| Some(format!("{} to {:x}", one.name(), one.cluster_id()?));
        let named = seen.iter().filter_map(named).collect::<Vec<_>>().join(", ");
        let what = format!("These endpoints belong to different clusters: {named}.");
        let remedy = "Name the members of one cluster with --endpoints. If these should be one, \
                    their logs say why they refuse each other.";
        return report.add(Broken, DIAGNOSE, what, remedy);
    }
    let versions: BTreeSet<&str> = all().map(|(_, a)| a.status.version.as_str()).collect();
    if versions.len() > 1 {
        let versions = versions.into_iter().collect::<Vec<_>>().join(", ");
        let remedy = "Finish the upgrade: a mixed cluster can only do what the oldest version can.";
        let what = format!("The members have different versions: {versions}.");
        report.add(Warning, UPGRADES, what, remedy);
    }
    builds(seen, report);
    let newest = all().map(|(_, a)| a.status.raft_index).max().unwrap_or(0);
    for (one, responses) in all() {
        let lag = newest.saturating_sub(responses.status.raft_applied_index);
        if lag > LAG_ENTRIES_MAX {
            let what = format!("{} is {lag} entries behind the others.", one.name());
            let remedy = "A member that was down catches up by itself. Else look at its disk.";
            report.add(Warning, NO_LEADER, what, remedy);
        }
    }
    let mut clocks: Vec<_> = seen.iter().filter_map(|one| Some((one.clock_ahead?, one))).collect();
    clocks.sort_by(|a, b| a.0.total_cmp(&b.0));
    if let (Some((slow, behind)), Some((fast, ahead))) = (clocks.first(), clocks.last())
        && fast - slow > CLOCK_SECONDS_MAX
    {
        let (ahead, behind, seconds) = (ahead.name(), behind.name(), fast - slow);
        let what =
            format!("The clock of {ahead} is about {seconds:.0} s ahead of that of {behind}.");
        let remedy = "Let all machines keep time (NTP). Certificates and tokens depend on it.";
        report.add(Warning, DIAGNOSE, what, remedy);
    }
}

fn size_of_cluster(seen: &[Seen], report: &mut Report) {
    let known = seen.iter().filter(|one| one.member.is_some());
    match known.filter(is_voter).count() {
        1 => {
            let what =
                "The cluster has a single member. If it fails, everything stops.".to_string();
            report.add(Advice, MEMBERS, what, "Add two members, so that one may fail.");
        }
        even if even > 0 && even % 2 == 0 => {
            let what = format!("The cluster has {even} voting members.");
            let remedy = "Add or remove one: with one less, just as many may fail.";
            report.add(Advice, MEMBERS, what, remedy);
        }
        _ => {}
    }
}

/// Ways to the data that are open to unauthenticated clients.
fn exposure(seen: &[Seen], needs_login: Option<bool>, report: &mut Report) {
    if needs_login == Some(false) {
        let what =
            "Everybody who reaches a client port may read and change everything.".to_string();
        let remedy = "Ask clients for certificates (--client-cert-auth), or turn users on \
                    (detcdctl auth enable).";
        report.add(Advice, USERS, what, remedy);
    }
    let open = responding(seen).filter(|(_, responses)| !responses.is_secure);
    let open: Vec<&str> = open.map(|(one, _)| one.name()).collect();
    if !open.is_empty() {
        let what = format!("Connections to {} are not encrypted.", open.join(", "));
        report.add(Advice, TLS, what, "Serve https: --cert-file and --key-file.");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::detcdctl::connect_failure::ConnectFailure;
    use crate::detcdctl::finding::Severity::{self, Unknown};
    use detcd_client::StatusPage;
    use detcd_proto::etcdserverpb::{Member, ResponseHeader, StatusResponse};

    const FULL_MEMORY: &str = "process_resident_memory_bytes 95\ndetcd_memory_limit_bytes 100";
    const EVICTED: &str = "detcd_client_limited{action=\"evicted\",client=\"user:ci\"} 1\n\
                           detcd_client_limited{action=\"delayed\",client=\"user:ann\"} 1";

    /// A member without a status page, such as one of etcd.
    fn member(id: u64, metrics: &str) -> Seen {
        let header = Some(ResponseHeader { member_id: id, ..ResponseHeader::default() });
        let status = StatusResponse { header, leader: 1, ..StatusResponse::default() };
        Seen {
            address: String::new(),
            member: Some(Member { id, name: format!("m{id}"), ..Member::default() }),
            responses: Ok(Responses { status, members: Vec::new(), is_secure: true }),
            page: None,
            metrics: Some(Metrics::parse(metrics)),
            version: Some("0.3.0+a".to_string()),
            clock_ahead: Some(0.0),
        }
    }

    fn block(seen: &mut Seen, failure: ConnectFailure) {
        *seen = Seen { member: seen.member.take(), ..Seen::unreached("", failure, "why") };
    }

    fn page(state: &str, leader: &str, connected_voters: usize) -> Option<StatusPage> {
        let (state, leader, reason) = (state.into(), leader.into(), "waits".into());
        Some(StatusPage {
            state,
            leader,
            reason,
            voters: 3,
            connected_voters,
            ..Default::default()
        })
    }

    /// Puts a member into one of many conditions. Returns whether it says that it has no leader.
    fn put_into(seen: &mut Seen, condition: usize) -> bool {
        let states = ["verifying", "quarantined", "catching-up", "stopping"];
        match condition {
            0 => {}
            1 => status(seen).leader = 0,
            2 => status(seen).errors = vec!["the disk of this member is full".into()],
            3 => seen.metrics = Some(Metrics::parse("detcd_damaged_runs 1")),
            4 => block(seen, ConnectFailure::Refused),
            5 => block(seen, ConnectFailure::Silence),
            6 => block(seen, ConnectFailure::ClientCertificate),
            7 => block(seen, ConnectFailure::Login),
            _ => {
                block(seen, ConnectFailure::NotServing);
                seen.page = page(states[condition - 8], "0", 1);
            }
        }
        [1, 8, 9, 10].contains(&condition)
    }

    #[test]
    fn memory_is_named_as_the_cause_of_the_alarm_and_unequal_limits_are_found() {
        let full = "detcd_key_memory_bytes 40\ndetcd_key_memory_quota_bytes 40\n\
                    detcd_memory_limit_bytes 100";
        let mut seen = [member(1, full), member(2, "detcd_memory_limit_bytes 200"), member(3, "")];
        status(&mut seen[0]).errors = vec!["memberID:1 alarm:NOSPACE".into()];

        let text = format!("{:?}", diagnose(&seen, Some(true), 0.0));
        assert!(text.contains("fill the memory of m1") && !text.contains("quota"), "{text}");
        assert!(text.contains("unequal: m1"), "{text}");
    }

    #[test]
    fn no_mix_of_conditions_leads_to_a_guess() {
        for mix in 0..12_usize.pow(3) * 2 {
            let conditions = [mix % 12, mix / 12 % 12, mix / 144 % 12];
            let mut seen = [member(1, ""), member(2, ""), member(3, "")];
            let says = seen.iter_mut().zip(conditions).map(|(one, it)| put_into(one, it));
            let is_leaderless = says.filter(|says| *says).count() > 0;
            // Without responses there is no list of members.
            if mix >= 12_usize.pow(3) || seen.iter().all(|one| one.responses.is_err()) {
                seen.iter_mut().for_each(|one| one.member = None);
            }
            let findings = diagnose(&seen, Some(true), 0.0);
            let text = format!("{conditions:?}: {findings:?}").to_lowercase();
            assert!(!text.contains("restore") && !text.contains("replace"), "{text}");
            let accuses = text.contains("no quorum") || text.contains("no leader");
            assert_eq!(accuses, is_leaderless, "{text}");
            let has_leader = conditions.iter().any(|it| [0, 2, 3].contains(it));
            assert!(!has_leader || !text.contains("no quorum"), "{text}");
            assert!(conditions == [0; 3] || !findings.is_empty(), "{text}");
            if conditions.iter().all(|it| *it > 3) {
                assert!(findings[0].severity <= Unknown, "{text}");
            }
        }
    }

    #[test]
    fn proofs_of_lost_or_differing_data_are_reported() {
        let (severity, what) = worst(|seen| status(&mut seen[2]).leader = 3);
        assert!(severity == Broken && what.contains("different leaders"), "{what}");
        let violations = Metrics::parse("detcd_raft_violations_total 2");
        let mut seen = [member(1, ""), member(2, ""), member(3, "")];
        seen[0].metrics = Some(violations);
        assert!(diagnose(&seen, Some(true), 0.0)[0].what.contains("has lost entries"));
        for one in &mut seen {
            block(one, ConnectFailure::NotServing);
            one.page = page("verifying", "1", 3);
            let alarm = "etcd_debugging_server_alarms{alarm_type=\"CORRUPT\",server_id=\"0\"} 1";
            one.metrics = Some(Metrics::parse(alarm));
        }
        let findings = diagnose(&seen, Some(true), 0.0);
        assert!(findings[0].what.contains("alarm CORRUPT"), "{findings:?}");
        assert!(
            findings.iter().all(|finding| !finding.remedy.contains("are down")),
            "{findings:?}"
        );
    }

    #[test]
    fn the_members_know_better_whom_they_reach() {
        let hidden = |connected: Option<usize>, count: usize| {
            let (severity, what) = worst(|seen| {
                seen[0].page = connected.and_then(|connected| page("serving", "1", connected));
                seen[3 - count..].iter_mut().for_each(|one| block(one, ConnectFailure::Refused));
            });
            assert_eq!(severity, Warning, "{what}");
            what
        };
        let spare = "No response from m3 (why). 0 more may fail before writes stop.";
        assert_eq!(hidden(Some(2), 1), spare);
        assert!(
            hidden(Some(3), 2).ends_with("3 of 3 voting members are in contact with each other.")
        );
        assert!(hidden(None, 2).ends_with("they may only be out of reach from here."));
    }

    /// The findings for five members, of which m5 is dead and something else was changed.
    fn with_one_of_five_dead(change: impl Fn(&mut [Seen])) -> String {
        let mut seen = [1, 2, 3, 4, 5].map(|id| member(id, ""));
        seen[0].page = page("serving", "1", 4);
        block(&mut seen[4], ConnectFailure::Refused);
        change(&mut seen);
        format!("{:?}", diagnose(&seen, Some(true), 0.0))
    }

    fn turn_clients_away(seen: &mut Seen, state: &str, leader: &str) {
        block(seen, ConnectFailure::NotServing);
        seen.page = page(state, leader, 2);
    }

    #[test]
    fn a_voter_that_may_not_acknowledge_entries_is_no_spare() {
        const NO_SPARE: &str = "0 more may fail before writes stop. That does not count on m4.";
        for state in ["starting", "joining", "recovering", "quarantined", "disk-full", "stopping"] {
            let text = with_one_of_five_dead(|seen| turn_clients_away(&mut seen[3], state, "1"));
            assert!(text.contains(NO_SPARE), "{state}: {text}");
        }

        let cut_off = with_one_of_five_dead(|seen| status(&mut seen[3]).leader = 0);
        assert!(cut_off.contains(NO_SPARE), "{cut_off}");
        let full = with_one_of_five_dead(|seen| seen[3] = member(4, "detcd_disk_full 1"));
        assert!(full.contains(NO_SPARE), "{full}");
        let unheard = with_one_of_five_dead(|seen| seen[0].page = page("serving", "1", 3));
        assert!(unheard.contains("0 more may fail"), "{unheard}");

        for state in ["verifying", "catching-up"] {
            let text = with_one_of_five_dead(|seen| turn_clients_away(&mut seen[3], state, "1"));
            assert!(text.contains("1 more may fail"), "{state}: {text}");
        }
    }

    #[test]
    fn the_network_is_not_blamed_for_the_missing_vote_of_a_recovering_member() {
        let (severity, what) = worst(|seen| {
            status(&mut seen[0]).leader = 0;
            turn_clients_away(&mut seen[1], "recovering", "0");
            block(&mut seen[2], ConnectFailure::Refused);
        });
        assert_eq!(severity, Broken);
        assert!(what.contains("only with m2, and a recovering member"), "{what}");
    }

    #[test]
    fn a_member_in_the_state_disk_full_has_one_finding_with_its_cure() {
        let mut seen = [member(1, ""), member(2, ""), member(3, "")];
        turn_clients_away(&mut seen[2], "disk-full", "1");
        seen[2].metrics = Some(Metrics::parse("detcd_disk_full 1"));

        let findings = diagnose(&seen, Some(true), 0.0);
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert_eq!(findings[0].what, "m3 serves no clients: its disk is full.");
        assert!(findings[0].remedy.contains("returns by itself"), "{findings:?}");
    }

    type Change<'a> = &'a dyn Fn(&mut [Seen]);

    /// The worst finding of a cluster of three in which something was changed.
    fn worst(change: impl Fn(&mut [Seen])) -> (Severity, String) {
        let mut seen = [member(1, ""), member(2, ""), member(3, "")];
        change(&mut seen);
        let findings = diagnose(&seen, Some(true), 1000.0);
        findings.first().map_or((Advice, String::new()), |f| (f.severity, f.what.clone()))
    }

    fn status(seen: &mut Seen) -> &mut StatusResponse {
        &mut seen.responses.as_mut().expect("it responds").status
    }

    #[test]
    fn each_trouble_is_named() {
        assert_eq!(worst(|_| {}), (Advice, String::new()));
        let (severity, what) = worst(|seen| {
            seen[..2].iter_mut().for_each(|one| block(one, ConnectFailure::Refused));
            status(&mut seen[2]).leader = 0;
        });
        assert_eq!((severity, &what[..9]), (Broken, "No quorum"));
        let troubles: [(Change, &str); 11] = [
            (&|seen| seen.iter_mut().for_each(|one| status(one).leader = 0), "No leader"),
            (
                &|seen| status(&mut seen[0]).errors = vec!["memberID:1 alarm:NOSPACE ".into()],
                "quota",
            ),
            (&|seen| status(&mut seen[0]).raft_index = 9999, "9999 entries behind"),
            (&|seen| status(&mut seen[0]).version = "3.6.0".into(), "different versions"),
            (&|seen| seen[1].version = Some("0.2.0".into()), "0.2.0 on m2; 0.3.0+a on m1, m3."),
            (&|seen| seen[2].clock_ahead = Some(9.0), "clock of m3"),
            (
                &|seen| seen[1] = member(2, "process_open_fds 90\nprocess_max_fds 100"),
                "m2: 90 files",
            ),
            (&|seen| seen[1] = member(2, FULL_MEMORY), "of memory"),
            (&|seen| seen[1] = member(2, EVICTED), "minute: user:ci (evicted)."),
            (
                &|seen| {
                    seen[1] = member(2, "detcd_certificate_end_timestamp_seconds{file=\"a\"} 900")
                },
                "certificate has ended",
            ),
            (
                &|seen| {
                    let bucket = "etcd_disk_wal_fsync_duration_seconds_bucket";
                    let counts =
                        format!("{bucket}{{le=\"0.008\"}} 900\n{bucket}{{le=\"0.5\"}} 1000");
                    seen[1] = member(2, &counts);
                },
                "m2: its disk is slow",
            ),
        ];
        for (change, words) in troubles {
            let (severity, what) = worst(change);
            assert!(severity < Advice && what.contains(words), "{words}: {what}");
        }
    }
}
