//! Tests the findings of `doctor` on hand-built probes.

use super::*;
use crate::detcdctl::doctor::finding::Severity::Unknown;
use crate::detcdctl::probe::connect_failure::ConnectFailure;
use detcd_client::StatusPage;
use detcd_proto::etcdserverpb::{Member, ResponseHeader, StatusResponse};
use detcd_timeline::diagnosis::{Cause, CauseKind};

/// The current Unix time in seconds.
const NOW: f64 = 1000.0;

/// A healthy member without a status page, such as an etcd member. Its leader is m1.
fn member(id: u64, metrics: &str) -> Probe {
    let header = Some(ResponseHeader { member_id: id, ..ResponseHeader::default() });
    let status = StatusResponse { header, leader: 1, ..StatusResponse::default() };
    Probe {
        address: String::new(),
        member: Some(Member { id, name: format!("m{id}"), ..Member::default() }),
        responses: Ok(Responses { status, members: Vec::new(), is_secure: true }),
        page: None,
        metrics: Some(Metrics::parse(metrics)),
        version: Some("0.3.0+a".to_string()),
        clock_ahead: Some(0.0),
    }
}

/// The healthy members m1, m2 and m3.
fn healthy_cluster() -> [Probe; 3] {
    [1, 2, 3].map(|id| member(id, ""))
}

fn cluster_with_metrics_on_m2(metrics: &str) -> [Probe; 3] {
    [member(1, ""), member(2, metrics), member(3, "")]
}

/// The members m1 to m5, of which m5 is down.
fn five_members_with_one_down() -> [Probe; 5] {
    let mut probes = [1, 2, 3, 4, 5].map(|id| member(id, ""));
    probes[0].page = Some(page("serving", "1", 4));
    disconnect(&mut probes[4], ConnectFailure::Refused);
    probes
}

fn page(state: &str, leader: &str, connected_voters: usize) -> StatusPage {
    StatusPage {
        state: state.into(),
        leader: leader.into(),
        reason: "waits".into(),
        voters: 3,
        connected_voters,
        ..StatusPage::default()
    }
}

fn status(probe: &mut Probe) -> &mut StatusResponse {
    &mut probe.responses.as_mut().unwrap().status
}

/// Makes every request to the member fail.
fn disconnect(probe: &mut Probe, failure: ConnectFailure) {
    *probe = Probe { member: probe.member.take(), ..Probe::failed("", failure, "error") };
}

/// Makes the member serve only its status page.
fn stop_serving(probe: &mut Probe, page: StatusPage) {
    disconnect(probe, ConnectFailure::NotServing);
    probe.page = Some(page);
}

/// The findings without flight recordings, the most severe first.
fn findings(probes: &[Probe]) -> Vec<Finding> {
    diagnose(probes, None, Some(true), NOW)
}

fn findings_with_recordings(probes: &[Probe], faults: &Diagnosis) -> Vec<Finding> {
    diagnose(probes, Some(faults), Some(true), NOW)
}

/// Asserts that the most severe finding is more than advice and contains `text`, and returns it.
#[track_caller]
fn assert_reports(probes: &[Probe], text: &str) -> Finding {
    let worst = findings(probes).into_iter().next().expect("there should be a finding");
    assert!(worst.severity < Advice && worst.message.contains(text), "{worst:?}");
    worst
}

#[track_caller]
fn assert_any_finding_contains(probes: &[Probe], text: &str) {
    let findings = findings(probes);
    assert!(findings.iter().any(|finding| finding.message.contains(text)), "{findings:?}");
}

#[test]
fn healthy_cluster_has_no_findings() {
    let findings = findings(&healthy_cluster());
    assert!(findings.is_empty(), "{findings:?}");
}

#[test]
fn reports_quorum_loss() {
    let mut probes = healthy_cluster();
    disconnect(&mut probes[0], ConnectFailure::Refused);
    disconnect(&mut probes[1], ConnectFailure::Refused);
    status(&mut probes[2]).leader = 0;

    assert_eq!(assert_reports(&probes, "No quorum").severity, Broken);
}

#[test]
fn reports_missing_leader() {
    let mut probes = healthy_cluster();
    for probe in &mut probes {
        status(probe).leader = 0;
    }
    assert_reports(&probes, "No leader");
}

#[test]
fn reports_exceeded_quota() {
    let mut probes = healthy_cluster();
    status(&mut probes[0]).errors = vec!["memberID:1 alarm:NOSPACE ".into()];
    assert_reports(&probes, "quota");
}

#[test]
fn reports_lagging_member() {
    let mut probes = healthy_cluster();
    status(&mut probes[0]).raft_index = 9999;
    assert_reports(&probes, "9999 entries behind");
}

#[test]
fn reports_different_api_versions() {
    let mut probes = healthy_cluster();
    status(&mut probes[0]).version = "3.6.0".into();
    assert_reports(&probes, "different versions");
}

#[test]
fn reports_different_builds() {
    let mut probes = healthy_cluster();
    probes[1].version = Some("0.2.0".into());
    assert_reports(&probes, "0.2.0 on m2; 0.3.0+a on m1, m3.");
}

#[test]
fn reports_clock_skew() {
    let mut probes = healthy_cluster();
    probes[2].clock_ahead = Some(9.0);
    assert_reports(&probes, "clock on m3");
}

#[test]
fn reports_file_descriptors_near_the_limit() {
    let probes = cluster_with_metrics_on_m2("process_open_fds 90\nprocess_max_fds 100");
    assert_reports(&probes, "m2: 90 of 100 file descriptors");
}

#[test]
fn reports_memory_near_the_limit() {
    let probes = cluster_with_metrics_on_m2(
        "process_resident_memory_bytes 95\n\
         detcd_memory_limit_bytes 100",
    );
    assert_reports(&probes, "memory limit");
}

#[test]
fn reports_evicted_clients_but_not_delayed_ones() {
    let probes = cluster_with_metrics_on_m2(
        "detcd_client_limited{action=\"evicted\",client=\"user:ci\"} 1\n\
         detcd_client_limited{action=\"delayed\",client=\"user:ann\"} 1",
    );
    assert_reports(&probes, "minute: user:ci (evicted).");
}

#[test]
fn reports_expired_certificate() {
    let probes =
        cluster_with_metrics_on_m2("detcd_certificate_expiry_timestamp_seconds{file=\"a\"} 900");
    assert_reports(&probes, "certificate in --a expired on 1970-01-01 00:15:00 UTC");
}

#[test]
fn reports_slow_disk() {
    let probes = cluster_with_metrics_on_m2(
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.008\"} 900\n\
         etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.5\"} 1000",
    );
    assert_reports(&probes, "m2: its disk is slow");
}

#[test]
fn fsync_latency_just_below_the_limit_is_not_reported() {
    let probes = |total_secs: u32| {
        cluster_with_metrics_on_m2(&format!(
            "etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"0.016\"}} 1000\n\
             etcd_disk_wal_fsync_duration_seconds_count 1000\n\
             etcd_disk_wal_fsync_duration_seconds_sum {total_secs}"
        ))
    };

    assert!(findings(&probes(9)).is_empty());
    assert_reports(&probes(15), "up to 16 ms");
}

#[test]
fn reports_memory_alarm_and_unequal_limits() {
    let out_of_memory = "detcd_key_memory_bytes 40\n\
                         detcd_key_memory_quota_bytes 40\n\
                         detcd_memory_limit_bytes 100";
    let mut probes =
        [member(1, out_of_memory), member(2, "detcd_memory_limit_bytes 200"), member(3, "")];
    status(&mut probes[0]).errors = vec!["memberID:1 alarm:NOSPACE".into()];

    assert_any_finding_contains(&probes, "m1 has run out of memory for keys");
    assert_any_finding_contains(&probes, "differ: m1");
    // The storage quota raises the same alarm, but is not the cause.
    let text = format!("{:?}", findings(&probes));
    assert!(!text.contains("quota"), "{text}");
}

#[test]
fn reports_two_leaders_in_one_term() {
    let mut probes = healthy_cluster();
    status(&mut probes[2]).leader = 3;
    assert_eq!(assert_reports(&probes, "different leaders").severity, Broken);
}

#[test]
fn reports_raft_violations_as_lost_entries() {
    let probes = cluster_with_metrics_on_m2("detcd_raft_violations_total 2");
    assert_reports(&probes, "lost Raft log entries");
}

#[test]
fn reports_corrupt_alarm_while_no_member_serves_clients() {
    let alarm = "etcd_debugging_server_alarms{alarm_type=\"CORRUPT\",server_id=\"0\"} 1";
    let mut probes = healthy_cluster();
    for probe in &mut probes {
        stop_serving(probe, page("verifying", "1", 3));
        probe.metrics = Some(Metrics::parse(alarm));
    }

    assert_reports(&probes, "CORRUPT alarm");
    for finding in findings(&probes) {
        assert!(!finding.remedy.contains("are down"), "{finding:?}");
    }
}

#[test]
fn the_peer_url_is_not_blamed_while_links_are_unreliable() {
    let probes = cluster_with_metrics_on_m2("detcd_misaddressed_members 1");
    let mut faults = Diagnosis::default();
    faults.member_list.names = vec!["m1".into(), "m2".into()];
    let findings = findings_with_recordings(&probes, &faults);
    assert!(findings[0].message.contains("peer URL it cannot reach"), "{findings:?}");

    faults.causes.push(Cause {
        kind: CauseKind::UnreliableLinks,
        members: vec![0, 1],
        links: vec![(0, 1)],
        from: 0,
        to: 0,
        evidence: String::new(),
    });
    let findings = findings_with_recordings(&probes, &faults);
    assert!(findings.len() == 1 && findings[0].message.contains("unreliable"), "{findings:?}");
}

#[test]
fn single_unusable_member_with_quorum_is_only_a_warning() {
    let mut down = member(3, "");
    disconnect(&mut down, ConnectFailure::Refused);
    let mut disk_full = member(3, "");
    stop_serving(&mut disk_full, page("disk-full", "1", 2));
    let mut leaderless = member(3, "");
    status(&mut leaderless).leader = 0;

    for unusable in [down, disk_full, leaderless] {
        let probes = [member(1, ""), member(2, ""), unusable];
        let findings = findings_with_recordings(&probes, &Diagnosis::default());
        assert_eq!(findings[0].severity, Warning, "{findings:?}");
    }
}

#[test]
fn slow_round_trip_history_is_ignored_if_recordings_show_no_fault() {
    let probes = cluster_with_metrics_on_m2(
        "etcd_network_peer_round_trip_time_seconds_bucket{le=\"0.8\"} 1000",
    );

    assert_any_finding_contains(&probes, "round-trip time");
    assert!(findings_with_recordings(&probes, &Diagnosis::default()).is_empty());
}

#[test]
fn member_that_its_peers_cannot_reach_reduces_fault_tolerance() {
    let mut probes = healthy_cluster();
    probes[0].page = Some(page("serving", "1", 2));
    disconnect(&mut probes[2], ConnectFailure::Refused);

    let expected = "No response from m3 (error). 0 more can fail before writes stop.";
    assert_eq!(assert_reports(&probes, expected).severity, Warning);
}

#[test]
fn peer_connectivity_takes_precedence_over_client_reachability() {
    let mut probes = healthy_cluster();
    probes[0].page = Some(page("serving", "1", 3));
    disconnect(&mut probes[1], ConnectFailure::Refused);
    disconnect(&mut probes[2], ConnectFailure::Refused);

    let expected = "3 of 3 voting members are connected to each other.";
    assert_eq!(assert_reports(&probes, expected).severity, Warning);
}

#[test]
fn fault_tolerance_is_reported_if_only_some_unresponsive_members_are_connected() {
    let mut probes = healthy_cluster();
    probes[0].page = Some(page("serving", "1", 2));
    disconnect(&mut probes[1], ConnectFailure::Refused);
    disconnect(&mut probes[2], ConnectFailure::Refused);

    assert_reports(&probes, "At most 0 more can fail before writes stop.");
}

#[test]
fn recorded_crash_takes_precedence_over_a_stale_status_page() {
    let mut probes = healthy_cluster();
    probes[0].page = Some(page("serving", "1", 3));
    disconnect(&mut probes[2], ConnectFailure::Refused);

    let mut faults = Diagnosis { working_voters: 2, ..Diagnosis::default() };
    faults.member_list.names = vec!["m1".into(), "m2".into(), "m3".into()];
    faults.member_list.voters = vec![0, 1, 2];
    faults.causes.push(Cause {
        kind: CauseKind::Down,
        members: vec![2],
        links: Vec::new(),
        from: 0,
        to: 0,
        evidence: String::new(),
    });

    let findings = findings_with_recordings(&probes, &faults);
    let expected = "No response from m3 (error). 0 more can fail before writes stop.";
    assert!(findings.iter().any(|finding| finding.message == expected), "{findings:?}");
}

#[test]
fn unreachable_majority_is_only_a_warning_while_there_is_a_leader() {
    let mut probes = healthy_cluster();
    disconnect(&mut probes[1], ConnectFailure::Refused);
    disconnect(&mut probes[2], ConnectFailure::Refused);

    let expected = "they may be unreachable only from this machine.";
    assert_eq!(assert_reports(&probes, expected).severity, Warning);
}

#[test]
fn unreliable_voter_does_not_count_toward_fault_tolerance() {
    let mut leaderless = member(4, "");
    status(&mut leaderless).leader = 0;
    let mut unreliable_voters = vec![leaderless, member(4, "detcd_disk_full 1")];
    for state in ["starting", "joining", "recovering", "quarantined", "disk-full", "stopping"] {
        let mut voter = member(4, "");
        stop_serving(&mut voter, page(state, "1", 2));
        unreliable_voters.push(voter);
    }

    for voter in unreliable_voters {
        let mut probes = five_members_with_one_down();
        probes[3] = voter;
        let expected = "0 more can fail before writes stop. This count excludes m4";
        assert_any_finding_contains(&probes, expected);
    }
}

#[test]
fn voter_disconnected_from_its_peers_does_not_count_toward_fault_tolerance() {
    let mut probes = five_members_with_one_down();
    probes[0].page = Some(page("serving", "1", 3));
    assert_any_finding_contains(&probes, "0 more can fail");
}

#[test]
fn voter_that_replicates_without_serving_counts_toward_fault_tolerance() {
    for state in ["verifying", "catching-up"] {
        let mut probes = five_members_with_one_down();
        stop_serving(&mut probes[3], page(state, "1", 2));
        assert_any_finding_contains(&probes, "1 more can fail");
    }
}

#[test]
fn the_network_is_not_blamed_for_the_missing_vote_of_a_recovering_member() {
    let mut probes = healthy_cluster();
    status(&mut probes[0]).leader = 0;
    stop_serving(&mut probes[1], page("recovering", "0", 2));
    disconnect(&mut probes[2], ConnectFailure::Refused);

    let finding = assert_reports(&probes, "depends on m2, but a recovering member");
    assert_eq!(finding.severity, Broken);
}

#[test]
fn disk_full_state_yields_one_finding_with_remedy() {
    let mut probes = healthy_cluster();
    stop_serving(&mut probes[2], page("disk-full", "1", 2));
    probes[2].metrics = Some(Metrics::parse("detcd_disk_full 1"));

    let findings = findings(&probes);
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0].message, "m3 is not serving clients: its disk is full.");
    assert!(findings[0].remedy.contains("recovers automatically"), "{findings:?}");
}

/// How a member appears to `doctor`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Condition {
    Healthy,
    Leaderless,
    DiskFull,
    CorruptFile,
    Unreachable(ConnectFailure),
    /// The member has no leader, and serves only a status page with this state.
    NotServing(&'static str),
}

impl Condition {
    const ALL: [Condition; 12] = [
        Condition::Healthy,
        Condition::Leaderless,
        Condition::DiskFull,
        Condition::CorruptFile,
        Condition::Unreachable(ConnectFailure::Refused),
        Condition::Unreachable(ConnectFailure::NoResponse),
        Condition::Unreachable(ConnectFailure::ClientCertificate),
        Condition::Unreachable(ConnectFailure::Login),
        Condition::NotServing("verifying"),
        Condition::NotServing("quarantined"),
        Condition::NotServing("catching-up"),
        Condition::NotServing("stopping"),
    ];

    fn probe(self, id: u64) -> Probe {
        let mut probe = member(id, "");
        match self {
            Condition::Healthy => {}
            Condition::Leaderless => status(&mut probe).leader = 0,
            Condition::DiskFull => {
                status(&mut probe).errors = vec!["the disk of this member is full".into()];
            }
            Condition::CorruptFile => {
                probe.metrics = Some(Metrics::parse("detcd_corrupt_data_files 1"))
            }
            Condition::Unreachable(failure) => disconnect(&mut probe, failure),
            Condition::NotServing(state) => stop_serving(&mut probe, page(state, "0", 1)),
        }
        probe
    }

    fn responds_to_rpcs(self) -> bool {
        !matches!(self, Condition::Unreachable(_) | Condition::NotServing(_))
    }

    fn has_leader(self) -> bool {
        self.responds_to_rpcs() && self != Condition::Leaderless
    }

    /// A stopping member has no leader either, but that says nothing about the cluster.
    fn reports_missing_leader(self) -> bool {
        matches!(self, Condition::Leaderless | Condition::NotServing(_))
            && self != Condition::NotServing("stopping")
    }
}

#[test]
fn no_combination_of_conditions_yields_unfounded_advice() {
    for m1 in Condition::ALL {
        for m2 in Condition::ALL {
            for m3 in Condition::ALL {
                let conditions = [m1, m2, m3];
                let mut probes = [m1.probe(1), m2.probe(2), m3.probe(3)];

                // Only an RPC returns the member list, and that RPC can fail too.
                if conditions.into_iter().any(Condition::responds_to_rpcs) {
                    assert_advice_is_founded(conditions, &probes);
                }
                for probe in &mut probes {
                    probe.member = None;
                }
                assert_advice_is_founded(conditions, &probes);
            }
        }
    }
}

fn assert_advice_is_founded(conditions: [Condition; 3], probes: &[Probe]) {
    let any = |predicate: fn(Condition) -> bool| conditions.into_iter().any(predicate);
    let findings = findings(probes);
    let text = format!("{findings:?}").to_lowercase();
    let context = format!("{conditions:?}: {text}");

    // None of the conditions proves that data is lost.
    assert!(!text.contains("restore") && !text.contains("replace"), "{context}");

    let reports_outage = text.contains("no quorum") || text.contains("no leader");
    assert_eq!(reports_outage, any(Condition::reports_missing_leader), "{context}");
    if any(Condition::has_leader) {
        assert!(!text.contains("no quorum"), "{context}");
    }
    if conditions != [Condition::Healthy; 3] {
        assert!(!findings.is_empty(), "{context}");
    }
    if !any(Condition::responds_to_rpcs) {
        assert!(matches!(findings[0].severity, Broken | Unknown), "{context}");
    }
}
