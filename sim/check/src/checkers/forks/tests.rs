//! Unit tests of the checker that follows forks.

use crate::checkers::fixture::Fixture;
use crate::guarantee::Guarantee;
use crate::history::calls::Response;
use crate::history::requests;
use crate::observation::{Configuration, Fact, Observation};
use detcd_env::recorder::{Event, RoleName};
use detcd_proto::etcdserverpb::{PutRequest, PutResponse, ResponseHeader};
use detcd_proto::raftpb;
use detcd_proto::raftpb::request::Op;
use sim_plan::fault::DiskLoss;
use sim_plan::{Plan, World};

const EMPTY_RECOVERY: Event = Event::Recovered {
    member: 1,
    term: 0,
    vote: 0,
    last_index: 0,
    commit: 0,
    applied: 0,
    revision: 1,
    state_hash: 0,
    is_lost: false,
    is_recovering: false,
};

/// Has `member` apply, as its first entry, a put of `value`.
fn apply_put(cluster: &mut Fixture, member: usize, value: &'static str) {
    let checksum = value.len() as u32;
    let put = PutRequest { key: "a".into(), value: value.into(), ..Default::default() };
    let request = Some(raftpb::Request { op: Some(Op::Put(put)), ..Default::default() });
    let applied = Fact::Applied { index: 1, term: 0, revision: 2, state_hash: checksum.into() };

    cluster.accepts(Observation::Fact { member, fact: committed(checksum) });
    cluster.accepts(Observation::Applying { member, index: 1, data_bytes: 0, request });
    cluster.accepts(Observation::Fact { member, fact: applied });
}

fn committed(checksum: u32) -> Fact {
    Fact::Committed { index: 1, term: 0, checksum }
}

fn put_response(revision: i64) -> Result<Response, tonic::Status> {
    let header = Some(ResponseHeader { revision, ..Default::default() });
    Ok(Response::Put(PutResponse { header, prev_kv: None }))
}

/// A cluster in which m0 has put "old".
fn unforked() -> Fixture {
    let mut cluster = Fixture::stopped(Plan { world: World::MajorityDataLoss, ..Plan::default() });
    apply_put(&mut cluster, 0, "old");
    cluster
}

/// The same, after m1 was wiped and has put "newer" at the same index.
fn forked() -> Fixture {
    let mut cluster = unforked();
    cluster.accepts(Observation::DiskLost { member: 1, loss: DiskLoss::Wiped });
    apply_put(&mut cluster, 1, "newer");
    cluster
}

#[test]
fn history_forks_only_after_a_loss() {
    unforked().rejects(Guarantee::LogMatching, Observation::Fact { member: 1, fact: committed(9) });

    assert_eq!(forked().oracle.coverage().exercised(Guarantee::ForksStayApart), 1);
}

#[test]
fn member_takes_a_snapshot_of_another_branch_only_after_losing_its_disk() {
    let loads = |state_hash| Observation::Fact {
        member: 0,
        fact: Fact::Loaded { index: 1, revision: 2, state_hash },
    };
    forked().rejects(Guarantee::ForksStayApart, loads(5));

    let mut cluster = forked();
    cluster.accepts(Observation::DiskLost { member: 0, loss: DiskLoss::Wiped });
    cluster.accepts(loads(5));
    forked().rejects(Guarantee::StateMachineSafety, loads(6));
}

#[test]
fn response_must_match_the_branch_of_its_member() {
    for (member, verdict) in [(1, None), (0, Some(Guarantee::ApiModel))] {
        let mut cluster = forked();
        let number = cluster.call(member, requests::put("a", "newer".into()));
        cluster.accepts(cluster.returned(number, &put_response(2)));

        assert_eq!(cluster.oracle.check_history().map(|it| it.guarantee), verdict);
    }
}

#[test]
fn forced_cluster_must_not_reuse_a_revision() {
    let mut cluster = forked();
    cluster.wait(1);
    cluster.accepts(Observation::Forced { member: 1, since: cluster.now() });
    cluster.wait(1);

    let number = cluster.call(1, requests::put("a", "newest".into()));
    cluster.accepts(cluster.returned(number, &put_response(3)));
    cluster.rejects(Guarantee::FreshRevisions, cluster.returned(number, &put_response(2)));
}

#[test]
fn forced_start_must_remove_the_other_members() {
    let has_voters = |voters| Observation::Fact {
        member: 1,
        fact: Fact::Members {
            index: 1,
            configuration: Configuration { voters, ..Default::default() },
        },
    };
    let mut cluster = forked();
    cluster.accepts(has_voters(0b111));
    cluster.accepts(Observation::Forcing { member: 1 });
    cluster.accepts(Observation::Forced { member: 1, since: 0 });
    cluster.wait(1);
    let number = cluster.call(1, requests::put("a", "newest".into()));

    cluster.rejects(Guarantee::MembershipSafety, cluster.returned(number, &put_response(3)));
    cluster.accepts(has_voters(0b010));
    cluster.accepts(cluster.returned(number, &put_response(3)));
}

/// A cluster in which m0, which has put "old", was forced away from m1 and m2.
fn forced() -> Fixture {
    let mut cluster = unforked();
    let configuration = Configuration { voters: 0b111, ..Default::default() };
    cluster
        .accepts(Observation::Fact { member: 0, fact: Fact::Members { index: 1, configuration } });
    cluster.accepts(Observation::Forcing { member: 0 });
    cluster.accepts(Observation::Forced { member: 0, since: 0 });
    cluster.wait(1);
    cluster
}

#[test]
fn forced_start_must_keep_what_the_member_had_applied() {
    let mut cluster = forced();
    cluster.accepts(Observation::Gone { member: 0 });
    cluster.report(0, EMPTY_RECOVERY);
    apply_put(&mut cluster, 0, "newer");

    let number = cluster.call(0, requests::put("a", "newest".into()));
    cluster.rejects(Guarantee::ForksStayApart, cluster.returned(number, &put_response(3)));
}

#[test]
fn forced_member_and_former_members_never_follow_each_other() {
    let follows = |leader, term| Event::RoleChanged { role: RoleName::Follower, term, leader };
    let mut cluster = forced();
    cluster.report(0, Event::RoleChanged { role: RoleName::Leader, term: 5, leader: 1 });

    cluster.report(1, follows(1, 4));
    cluster.rejects_report(Guarantee::MembershipSafety, 1, follows(1, 5));
    cluster.rejects_report(Guarantee::MembershipSafety, 0, follows(2, 6));
}
