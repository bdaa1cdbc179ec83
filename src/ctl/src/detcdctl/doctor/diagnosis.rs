//! Diagnoses a cluster from what its members report. Recommends a restore only when there is proof
//! that no member has the data.

use crate::backups::table::size;
use crate::detcdctl::doctor::availability;
use crate::detcdctl::doctor::finding::Severity::{Advice, Broken, Warning};
use crate::detcdctl::doctor::finding::{Finding, Report};
use crate::detcdctl::probe::metrics::Metrics;
use crate::detcdctl::probe::{Probe, Responses};
use detcd_client::MemberProblem;
use detcd_env::escape::printable;
use detcd_net::tls::DateError;
use detcd_proto::etcdserverpb::AlarmType;
use detcd_timeline::diagnosis::Diagnosis;
use detcd_timeline::format_duration;
use std::collections::{BTreeMap, BTreeSet};

const NO_LEADER: &str = "docs/runbooks/no-leader.md";
const SPACE: &str = "docs/runbooks/space-exceeded.md";
const CORRUPTION: &str = "docs/runbooks/corruption.md";
const DIAGNOSE: &str = "docs/operations/diagnose.md";
const INSTALL: &str = "docs/operations/install.md";
const LIMITS: &str = "docs/reference/limits.md";
const MEMBERS: &str = "docs/operations/members.md";
const UPGRADES: &str = "docs/operations/upgrades.md";
const TLS: &str = "docs/reference/tls.md";
const USERS: &str = "docs/reference/users.md";

const FEWER_KEYS: &str = "Delete keys if necessary and compact (detcdctl compaction REVISION), or \
    give all members more memory.";

/// The thresholds at which `doctor` reports a problem. The `RATIO` constants are fractions from 0
/// to 1.
pub(crate) const SYNC_SECONDS_MAX: f64 = 0.01;
pub(crate) const ROUND_TRIP_SECONDS_MAX: f64 = 0.15;
pub(crate) const QUOTA_RATIO_MAX: f64 = 0.8;
const FILES_RATIO_MAX: f64 = 0.8;
const MEMORY_RATIO_MAX: f64 = 0.9;
const CLOCK_SECONDS_MAX: f64 = 2.0;
const LAG_ENTRIES_MAX: u64 = 5000;
const LEADER_CHANGES_PER_HOUR_MAX: f64 = 3.0;
const CERTIFICATE_DAYS_MIN: f64 = 30.0;
/// With fewer measurements, a 99th percentile is not meaningful.
const MEASUREMENTS_MIN: f64 = 200.0;

/// Runs all checks, and returns their findings, the most severe first. `auth_enabled` is whether
/// authentication is enabled, and `now` is the Unix time in seconds. `faults` is the diagnosis of
/// the flight recordings, if the members serve them.
pub(crate) fn diagnose(
    probes: &[Probe],
    faults: Option<&Diagnosis>,
    auth_enabled: Option<bool>,
    now: f64,
) -> Vec<Finding> {
    let mut report = Report::default();
    check_alarms(probes, &mut report);
    check_full_disks(probes, &mut report);
    availability::diagnose(probes, faults, &mut report);
    check_quota(probes, &mut report);
    check_unequal_memory(probes, &mut report);

    // On a bad link, connections fail even if the URL is correct.
    let has_bad_link = faults.is_some_and(|faults| {
        faults.open().any(|cause| !cause.links.is_empty() && !cause.kind.blocks_links())
    });

    for probe in probes {
        if let Some(metrics) = &probe.metrics {
            check_corrupt_files(probe, metrics, &mut report);
            check_violations(probe, metrics, &mut report);
            check_set_aside(probe.name(), metrics, &mut report);
            check_syncs(probe.name(), metrics, &mut report);
            if !has_bad_link {
                check_misaddressed_members(probe.name(), metrics, &mut report);
            }
            if faults.is_none() {
                check_round_trips(probe.name(), metrics, &mut report);
            }
            check_speed(probe.name(), metrics, faults.is_some(), now, &mut report);
            check_resources(probe.name(), metrics, &mut report);
            check_limited_clients(probe.name(), metrics, &mut report);
            check_certificates(probe.name(), metrics, now, &mut report);
            check_tls_reloads(probe.name(), metrics, &mut report);
        }
    }

    check_differences(probes, &mut report);
    check_forks(probes, &mut report);
    check_two_leaders(probes, &mut report);
    check_foreign_members(probes, &mut report);
    check_cluster_size(probes, &mut report);
    check_exposure(probes, auth_enabled, &mut report);

    report.findings.sort_by_key(|finding| finding.severity);
    report.findings
}

fn responding(probes: &[Probe]) -> impl Iterator<Item = (&Probe, &Responses)> {
    probes.iter().filter_map(|probe| Some((probe, probe.responses.as_ref().ok()?)))
}

fn is_voter(probe: &&Probe) -> bool {
    probe.member.as_ref().is_none_or(|member| !member.is_learner)
}

/// Whether any member reports this alarm in its status.
fn is_raised(probes: &[Probe], alarm: AlarmType) -> bool {
    probes.iter().any(|probe| probe.reports(MemberProblem::Alarm(alarm)))
}

/// Reports the NOSPACE alarm (caused by memory or the quota) and the CORRUPT alarm.
fn check_alarms(probes: &[Probe], report: &mut Report) {
    let has_nospace = is_raised(probes, AlarmType::Nospace);
    // A memory alarm stays raised until the keys use less than 90% of their memory quota.
    let out_of_memory =
        probes.iter().find(|probe| probe.metrics.as_ref().map(key_memory_ratio) >= Some(0.9));
    // A member that does not respond may be the one that is full.
    let has_room = probes.iter().all(|probe| {
        let ratio = probe.responses.as_ref().map(quota_ratio);
        ratio.is_ok_and(|ratio| ratio > 0.0 && ratio < QUOTA_RATIO_MAX)
    });
    if has_nospace && let Some(probe) = out_of_memory {
        let message =
            format!("{} has run out of memory for keys, so writes are rejected.", probe.name());
        report.add(Broken, LIMITS, message, FEWER_KEYS);
    } else if has_nospace && has_room {
        let message = "The NOSPACE alarm rejects writes although the quota is not used up, so a \
                       client has probably raised it to stop them.";
        let remedy = "Once writes may resume, clear the alarm: detcdctl alarm disarm";
        report.add(Broken, SPACE, message.to_string(), remedy);
    } else if has_nospace {
        let message = "The quota is exceeded, so writes are rejected.".to_string();
        let remedy =
            "Compact, then clear the alarm: detcdctl compaction REVISION; detcdctl alarm disarm";
        report.add(Broken, SPACE, message, remedy);
    }

    // If no member accepts requests, the alarm is visible only in the metrics.
    if is_raised(probes, AlarmType::Corrupt) {
        let message = "The CORRUPT alarm is active, so reads and writes are rejected.".to_string();
        let remedy = "Compare the members: detcdctl endpoint hashkv --cluster";
        report.add(Broken, CORRUPTION, message, remedy);
    } else if responding(probes).next().is_none()
        && probes
            .iter()
            .filter_map(|probe| probe.metrics.as_ref())
            .any(|metrics| metrics.has_alarm("CORRUPT"))
    {
        let message = "The CORRUPT alarm is active: no majority of members agrees on the data.";
        let remedy = "Keep all data directories. To compare members in the verifying state, \
                      restart them without InitialCorruptCheck.";
        report.add(Broken, CORRUPTION, message.to_string(), remedy);
    }
}

/// Reports members whose disk is full.
fn check_full_disks(probes: &[Probe], report: &mut Report) {
    for probe in probes {
        let name = probe.name();
        // The `disk-full` state is reported separately.
        if probe.has_full_disk() && probe.state() != Some("disk-full") {
            let remedy = "Free space on the file system that holds its data directory.";
            report.add(Broken, SPACE, format!("{name}: its disk is full."), remedy);
        }
    }
}

/// Reports a member that has corrupt data files (its metric calls them runs).
fn check_corrupt_files(probe: &Probe, metrics: &Metrics, report: &mut Report) {
    if metrics.value_or_zero("detcd_corrupt_data_files") == 0.0 {
        return;
    }

    let is_alone = probe.responses.as_ref().is_ok_and(|responses| responses.members.len() == 1);
    let name = probe.name();
    if is_alone {
        let message =
            format!("{name}: files are corrupt, and there is no other member to repair them from.");
        let remedy = "Reads of the missing values fail. Restore them from a backup.";
        report.add(Broken, CORRUPTION, message, remedy);
    } else {
        let message = format!("{name}: files are corrupt and not repaired yet.");
        let remedy =
            "The member fetches the missing values from its peers. Start any that are down.";
        report.add(Broken, CORRUPTION, message, remedy);
    }
}

/// Reports a member that has detected a violation of Raft's guarantees.
fn check_violations(probe: &Probe, metrics: &Metrics, report: &mut Report) {
    // `check_forks` reports a fork, which also counts as a violation.
    let knows_fork = probe.page.as_ref().is_some_and(|page| !page.forked_peers.is_empty());
    if metrics.value_or_zero("detcd_raft_violations_total") > 0.0 && !knows_fork {
        let message = format!(
            "Since startup, {} has detected that a member lost Raft log entries.",
            probe.name()
        );
        let remedy = "Its log identifies the affected member and the fix. Read it before starting \
                      any member.";
        report.add(Warning, CORRUPTION, message, remedy);
    }
}

/// Reports old data that a repair or an operator has moved aside instead of deleting it.
fn check_set_aside(name: &str, metrics: &Metrics, report: &mut Report) {
    let bytes = metrics.value_or_zero("detcd_set_aside_bytes");
    if bytes > 0.0 {
        let message = format!(
            "{name} has set aside {} of old data. If other members were also damaged or restored, \
             that data may contain writes missing from the cluster.",
            size(bytes as u64)
        );
        let remedy = "Check the reason before removing it: detcdutl set-aside list --data-dir DIR";
        report.add(Warning, "docs/operations/set-aside.md", message, remedy);
    }
}

/// Reports a member that has fsync disabled.
fn check_syncs(name: &str, metrics: &Metrics, report: &mut Report) {
    if metrics.value_or_zero("detcd_unsafe_no_fsync") > 0.0 {
        let message =
            format!("{name} has fsync disabled: a power failure can lose or corrupt all its data.");
        let remedy = "Unless this is a test cluster, stop the member, run sync, and restart it \
                      without --unsafe-no-fsync.";
        report.add(Warning, INSTALL, message, remedy);
    }
}

fn check_misaddressed_members(name: &str, metrics: &Metrics, report: &mut Report) {
    if metrics.value_or_zero("detcd_misaddressed_members") > 0.0 {
        let message =
            format!("{name} receives messages from a member whose peer URL it cannot reach.");
        let remedy = "Its log identifies that member. Correct the URL with `member update`, or \
                      open the firewall.";
        report.add(Warning, "docs/operations/members.md", message, remedy);
    }
}

/// Reports an expected member that has a different cluster ID. For example, two empty members can
/// form a seemingly healthy cluster and reject the third, which has the data.
fn check_foreign_members(probes: &[Probe], report: &mut Report) {
    let witness = probes.iter().find(|probe| {
        probe.metrics.as_ref().and_then(|metrics| metrics.value("detcd_foreign_members"))
            > Some(0.0)
    });
    let Some(witness) = witness else { return };

    let message = format!(
        "A configured peer of {} belongs to another cluster. If a backup was restored on only some \
         members, the others do not have its data.",
        witness.name()
    );
    let remedy = "To recover from the backup, stop all members, move their data aside (detcdutl \
                  set-aside move), and restore the backup on each. To keep the running cluster \
                  instead, have that peer rejoin it.";
    report.add(Broken, "docs/runbooks/disaster.md", message, remedy);
}

/// Reports the first member that has found peers with another history, and what each side holds.
fn check_forks(probes: &[Probe], report: &mut Report) {
    let name_of = |id: &str| {
        let is_named = |probe: &&Probe| {
            let listed = probe.member.as_ref().map(|member| member.id);
            listed.or(probe.own_id()).is_some_and(|own| format!("{own:x}") == id)
        };
        probes
            .iter()
            .find(is_named)
            .map_or(format!("member {}", printable(id)), |it| it.name().to_string())
    };

    for probe in probes {
        let Some(page) = probe.page.as_ref().filter(|page| !page.forked_peers.is_empty()) else {
            continue;
        };
        let others = page.forked_peers.iter();
        let others: Vec<String> =
            others.map(|(id, commit)| format!("{} (up to entry {commit})", name_of(id))).collect();
        let message = format!(
            "The cluster has two histories: {} holds one (up to entry {}), which differs from that \
             of {}.",
            probe.name(),
            page.commit,
            others.join(" and ")
        );
        let remedy = "Keep all data directories. Save each history with `detcdctl snapshot save` \
                      or, from a stopped member, `detcdutl salvage --backup`, and choose one.";
        return report.add(Broken, CORRUPTION, message, remedy);
    }
}

/// Reports two members that name different leaders for the same term. Raft allows only one, so
/// their histories have diverged.
fn check_two_leaders(probes: &[Probe], report: &mut Report) {
    let with_leader: Vec<_> =
        responding(probes).filter(|(_, responses)| responses.status.leader != 0).collect();
    for (probe, Responses { status, .. }) in &with_leader {
        let rival = with_leader.iter().find(|(other, responses)| {
            let is_same_term = responses.status.raft_term == status.raft_term;
            is_same_term
                && other.cluster_id() == probe.cluster_id()
                && responses.status.leader != status.leader
        });
        if let Some((other, _)) = rival {
            let term = status.raft_term;
            let message = format!(
                "{} and {} report different leaders for term {term}.",
                probe.name(),
                other.name()
            );
            let remedy = "The cluster has two histories (split brain). Stop its clients, and keep \
                          all data directories.";
            return report.add(Broken, CORRUPTION, message, remedy);
        }
    }
}

/// The fraction of a member's quota in use, or 0 if it has no quota.
fn quota_ratio(responses: &Responses) -> f64 {
    let quota = responses.status.db_size_quota;
    if quota > 0 { responses.status.db_size as f64 / quota as f64 } else { 0.0 }
}

/// Warns if the quota is nearly used up. All members have about the same data, so only the fullest
/// is reported.
fn check_quota(probes: &[Probe], report: &mut Report) {
    let fullest = responding(probes)
        .max_by(|(_, left), (_, right)| quota_ratio(left).total_cmp(&quota_ratio(right)));
    let Some((probe, responses)) = fullest else { return };

    // An exceeded quota is reported through its alarm.
    let ratio = quota_ratio(responses);
    if ratio > QUOTA_RATIO_MAX && ratio < 1.0 {
        let used = size(u64::try_from(responses.status.db_size).unwrap_or(0));
        let message =
            format!("{}: {:.0}% of the quota is used ({used}).", probe.name(), ratio * 100.0);
        let remedy =
            "Keep less history (--auto-compaction-retention), or raise --quota-backend-bytes.";
        report.add(Warning, SPACE, message, remedy);
    }
}

/// The 99th percentile of a histogram of durations; 0 if it has too few measurements.
fn p99_seconds(metrics: &Metrics, name: &str) -> f64 {
    let durations = metrics.histogram(name);
    if durations.count() < MEASUREMENTS_MIN {
        return 0.0;
    }
    durations.quantile(0.99).unwrap_or(0.0)
}

/// Reports slow fsyncs and frequent leader changes. `now` is in Unix seconds.
///
/// The histograms cover the whole process lifetime, so they may reflect past problems. If
/// `is_diagnosed` is set, reporting current slowness is left to the flight recording diagnosis.
fn check_speed(name: &str, metrics: &Metrics, is_diagnosed: bool, now: f64, report: &mut Report) {
    let sync = p99_seconds(metrics, "etcd_disk_wal_fsync_duration_seconds");
    let mean = metrics.value_or_zero("etcd_disk_wal_fsync_duration_seconds_sum")
        / metrics.value_or_zero("etcd_disk_wal_fsync_duration_seconds_count");

    // The percentile is rounded up to a bucket bound, and bounds double. In the bucket that
    // contains the limit, only the mean can show that the limit is exceeded.
    if sync > 2.0 * SYNC_SECONDS_MAX || (sync > SYNC_SECONDS_MAX && mean > SYNC_SECONDS_MAX) {
        let ms = sync * 1000.0;
        let message = if is_diagnosed {
            format!("{name}: p99 fsync latency since startup is up to {ms:.0} ms.")
        } else {
            format!("{name}: its disk is slow, with a p99 fsync latency of up to {ms:.0} ms.")
        };
        let remedy = "Every write waits for an fsync. Use a dedicated local SSD.";
        report.add(Warning, NO_LEADER, message, remedy);
    }

    let started_at = metrics.value("process_start_time_seconds").unwrap_or(now);
    let changes = metrics.value_or_zero("etcd_server_leader_changes_seen_total");
    let hours = ((now - started_at) / 3600.0).max(1.0);
    if changes / hours > LEADER_CHANGES_PER_HOUR_MAX {
        let uptime = format_duration(((now - started_at) * 1e6) as u64);
        let message = format!("{name}: {changes} leader changes in the {uptime} since startup.");
        let remedy = "Find the elections in its log, and check the disks, the network and the CPU \
                      load at those times.";
        report.add(Warning, NO_LEADER, message, remedy);
    }
}

/// Reports slow round trips in a cluster without flight recordings. The histogram covers the whole
/// process lifetime, so it can't show whether they are still slow.
fn check_round_trips(name: &str, metrics: &Metrics, report: &mut Report) {
    let trip = p99_seconds(metrics, "etcd_network_peer_round_trip_time_seconds");
    if trip > ROUND_TRIP_SECONDS_MAX {
        let ms = trip * 1000.0;
        let message = format!("{name}: p99 peer round-trip time since startup is {ms:.0} ms.");
        let remedy =
            "If latency is still this high, raise --heartbeat-interval and --election-timeout.";
        report.add(Warning, NO_LEADER, message, remedy);
    }
}

/// Reports a member that is near its limit for open files, memory or key memory.
fn check_resources(name: &str, metrics: &Metrics, report: &mut Report) {
    let open = metrics.value_or_zero("process_open_fds");
    let max = metrics.value_or_zero("process_max_fds");
    if open > max * FILES_RATIO_MAX {
        let message = format!("{name}: {open} of {max} file descriptors are in use.");
        let remedy = "Look for a client with many connections, or raise the limit (LimitNOFILE).";
        report.add(Warning, INSTALL, message, remedy);
    }

    let used = metrics.value_or_zero("process_resident_memory_bytes");
    let limit = metrics.value_or_zero("detcd_memory_limit_bytes");
    if limit > 0.0 && used > limit * MEMORY_RATIO_MAX {
        let message = format!(
            "{name}: using {} of its {} memory limit.",
            size(used as u64),
            size(limit as u64)
        );
        report.add(
            Warning,
            LIMITS,
            message,
            "Give it more memory, or keep fewer keys and less history.",
        );
    }

    if key_memory_ratio(metrics) > QUOTA_RATIO_MAX {
        let message = format!(
            "{name}: keys use {} of memory. Writes are rejected at {}.",
            size(metrics.value_or_zero("detcd_key_memory_bytes") as u64),
            size(metrics.value_or_zero("detcd_key_memory_quota_bytes") as u64)
        );
        report.add(Warning, LIMITS, message, FEWER_KEYS);
    }
}

fn check_limited_clients(name: &str, metrics: &Metrics, report: &mut Report) {
    let limited = metrics.limited_clients().map(|(client, action)| format!("{client} ({action})"));
    let limited = limited.collect::<Vec<_>>().join(", ");
    if !limited.is_empty() {
        let message = format!("{name}: clients were limited in the last minute: {limited}.");
        let remedy = "Check their load with `detcdctl top`. If it is expected, give the members \
                      more memory or raise --user-limits.";
        report.add(Warning, LIMITS, message, remedy);
    }
}

/// Reports a certificate that has expired, or expires soon. `now` is in Unix seconds.
fn check_certificates(name: &str, metrics: &Metrics, now: f64, report: &mut Report) {
    let remedy = "Renew the certificate and replace the file, which needs no restart, or check \
                  the clock.";
    for (flag, end) in metrics.by_file("detcd_certificate_expiry_timestamp_seconds") {
        let days = (end - now) / 86_400.0;
        if days < 0.0 {
            let expired = DateError::Expired(end as u64);
            let message = format!("{name}: a certificate in --{flag} {expired}.");
            report.add(Broken, TLS, message, remedy);
        } else if days < CERTIFICATE_DAYS_MIN {
            let message = format!("{name}: a certificate in --{flag} expires in {days:.0} days.");
            report.add(Warning, TLS, message, remedy);
        }
    }
}

/// Reports each TLS file that has become unusable while the member runs.
fn check_tls_reloads(name: &str, metrics: &Metrics, report: &mut Report) {
    for (flag, failed) in metrics.by_file("detcd_tls_reload_failed") {
        if failed == 0.0 {
            continue;
        }

        let message = if flag == "client-crl-file" {
            format!("{name} can't reload --{flag}, so it rejects new TLS connections from clients.")
        } else if flag.ends_with("crl-file") {
            format!("{name} can't reload --{flag}, so it still accepts newly revoked certificates.")
        } else if flag.ends_with("ca-file") {
            format!("{name} can't reload --{flag}, so it still trusts the previous CAs.")
        } else {
            format!("{name} can't reload --{flag} or its key, so it still uses the previous pair.")
        };
        let remedy = "Fix the file; the member's log shows the path and the error. Do not restart \
                      the member until then, because startup would fail.";
        report.add(Warning, TLS, message, remedy);
    }
}

/// The fraction of the key memory quota in use. The NOSPACE alarm is raised at 1.
fn key_memory_ratio(metrics: &Metrics) -> f64 {
    match metrics.value("detcd_key_memory_quota_bytes") {
        Some(quota) if quota > 0.0 => metrics.value_or_zero("detcd_key_memory_bytes") / quota,
        Some(_) | None => 0.0,
    }
}

/// Warns about unequal memory limits. The leader accepts writes according to its own limit, so a
/// member with a lower one may run out of memory.
fn check_unequal_memory(probes: &[Probe], report: &mut Report) {
    let limits = probes.iter().filter_map(|probe| {
        Some((probe.metrics.as_ref()?.value("detcd_memory_limit_bytes")? as u64, probe.name()))
    });
    let limits: BTreeSet<(u64, &str)> = limits.collect();
    let Some((smallest_bytes, small)) = limits.first() else { return };
    let Some((largest_bytes, large)) = limits.last() else { return };

    // Tolerate 10%, because even identical machines differ in how much memory their kernels
    // reserve.
    if *smallest_bytes < largest_bytes / 10 * 9 {
        let message = format!(
            "Memory limits differ: {small} has {}, and {large} has {}.",
            size(*smallest_bytes),
            size(*largest_bytes)
        );
        let remedy = "Give all members the same limit. A member stops if the keys do not fit into \
                      its memory.";
        report.add(Warning, LIMITS, message, remedy);
    }
}

/// Warns if members run different builds of detcd, which their etcd API version does not show.
fn check_builds(probes: &[Probe], report: &mut Report) {
    let mut names: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for probe in probes {
        if let Some(version) = &probe.version {
            names.entry(version).or_default().push(probe.name());
        }
    }
    if names.len() > 1 {
        let builds =
            names.iter().map(|(version, names)| format!("{version} on {}", names.join(", ")));
        let message =
            format!("An upgrade is incomplete: {}.", builds.collect::<Vec<_>>().join("; "));
        let remedy = "Restart the remaining members with the same version, one at a time.";
        report.add(Warning, UPGRADES, message, remedy);
    }
}

/// Compares the members' cluster IDs, versions, log positions and clocks.
fn check_differences(probes: &[Probe], report: &mut Report) {
    let clusters: BTreeSet<u64> = probes.iter().filter_map(Probe::cluster_id).collect();
    if clusters.len() > 1 {
        let named = probes
            .iter()
            .filter_map(|probe| Some(format!("{} to {:x}", probe.name(), probe.cluster_id()?)));
        let named = named.collect::<Vec<_>>().join(", ");
        let message = format!("These endpoints belong to different clusters: {named}.");
        let remedy = "Pass only members of one cluster to --endpoints. If these should form one \
                      cluster, check their logs for rejected peer connections.";
        return report.add(Broken, DIAGNOSE, message, remedy);
    }

    check_api_versions(probes, report);
    check_builds(probes, report);
    check_lag(probes, report);
    check_clocks(probes, report);
}

fn check_api_versions(probes: &[Probe], report: &mut Report) {
    let versions: BTreeSet<&str> =
        responding(probes).map(|(_, responses)| responses.status.version.as_str()).collect();
    if versions.len() > 1 {
        let versions = versions.into_iter().collect::<Vec<_>>().join(", ");
        let remedy = "Finish the upgrade: a mixed-version cluster supports only the features of \
                      its oldest version.";
        let message = format!("The members have different versions: {versions}.");
        report.add(Warning, UPGRADES, message, remedy);
    }
}

fn check_lag(probes: &[Probe], report: &mut Report) {
    let newest =
        responding(probes).map(|(_, responses)| responses.status.raft_index).max().unwrap_or(0);
    for (probe, responses) in responding(probes) {
        let lag = newest.saturating_sub(responses.status.raft_applied_index);
        if lag > LAG_ENTRIES_MAX {
            let message = format!("{} is {lag} entries behind the others.", probe.name());
            let remedy = "A member that was down catches up automatically. If the lag does not \
                          shrink, check its disk and network.";
            report.add(Warning, NO_LEADER, message, remedy);
        }
    }
}

fn check_clocks(probes: &[Probe], report: &mut Report) {
    let mut clocks: Vec<_> =
        probes.iter().filter_map(|probe| Some((probe.clock_ahead?, probe.name()))).collect();
    clocks.sort_by(|(left, _), (right, _)| left.total_cmp(right));
    let Some((lowest_offset, behind)) = clocks.first() else { return };
    let Some((highest_offset, ahead)) = clocks.last() else { return };

    let seconds = highest_offset - lowest_offset;
    if seconds > CLOCK_SECONDS_MAX {
        let message = format!("The clock on {ahead} is about {seconds:.0} s ahead of {behind}.");
        let remedy = "Synchronize the clocks with NTP. Certificate and token validation depend on \
                      accurate time.";
        report.add(Warning, DIAGNOSE, message, remedy);
    }
}

fn check_cluster_size(probes: &[Probe], report: &mut Report) {
    let known = probes.iter().filter(|probe| probe.member.is_some());
    match known.filter(is_voter).count() {
        1 => {
            let message =
                "The cluster has a single member, so it cannot tolerate any failure.".to_string();
            report.add(Advice, MEMBERS, message, "Add two members to tolerate one failure.");
        }
        even if even > 0 && even % 2 == 0 => {
            let message = format!("The cluster has {even} voting members.");
            let remedy = "Use an odd number of voters: the extra member adds no fault tolerance.";
            report.add(Advice, MEMBERS, message, remedy);
        }
        _ => {}
    }
}

/// Reports client ports that lack authentication or encryption.
fn check_exposure(probes: &[Probe], auth_enabled: Option<bool>, report: &mut Report) {
    if auth_enabled == Some(false) {
        let message =
            "Anyone who can reach a client port has full read and write access.".to_string();
        let remedy = "Require client certificates (--client-cert-auth), or enable authentication \
                      (detcdctl auth enable).";
        report.add(Advice, USERS, message, remedy);
    }

    let open = responding(probes).filter(|(_, responses)| !responses.is_secure);
    let open: Vec<&str> = open.map(|(probe, _)| probe.name()).collect();
    if !open.is_empty() {
        let message = format!("Connections to {} are not encrypted.", open.join(", "));
        report.add(Advice, TLS, message, "Serve HTTPS with --cert-file and --key-file.");
    }
}

#[cfg(test)]
mod tests;
