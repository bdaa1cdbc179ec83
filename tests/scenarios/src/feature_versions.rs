//! An upgraded cluster raises its feature version once the time to roll back is over.

use crate::support::restart_and_wait;
use sim_scenario::*;

const OLD_VERSION: u32 = 7;
const ROLLBACK_SECS: u64 = 60;
const NO_COUNTDOWN: &str = r#""rollback_remaining_seconds":null"#;

/// A cluster whose members start with the old build.
fn with_old_members() -> Scenario {
    Scenario::new().configure(|plan| {
        plan.options.old_members = 3;
        plan.options.old_feature_version = OLD_VERSION;
        plan.options.limits.insert("rollback_time_ms".into(), ROLLBACK_SECS * 1000);
    })
}

async fn change_build(cluster: &Cluster, member: Member, is_old: bool) {
    cluster.stop(member).await;
    cluster.internals().state(member).is_old = is_old;
    restart_and_wait(cluster, member).await;
}

async fn upgrade_all(cluster: &Cluster) {
    for member in cluster.members() {
        change_build(cluster, member, /* is_old */ false).await;
    }
}

async fn is_raised(cluster: &Cluster) -> bool {
    cluster.client(0).metric("detcd_feature_version").await.unwrap() > f64::from(OLD_VERSION)
}

async fn remaining_secs(cluster: &Cluster, member: Member) -> f64 {
    cluster.client(member).metric("detcd_rollback_remaining_seconds").await.unwrap()
}

/// Calls `disturb` for one member after another until the feature version is raised, which must
/// happen shortly after the time to roll back is over.
async fn assert_raised_on_time(cluster: &Cluster, disturb: impl AsyncFn(Member)) {
    let start = Instant::now();
    for member in cluster.members().into_iter().cycle() {
        sleep(secs(10)).await;
        if is_raised(cluster).await {
            break;
        }
        assert!(start.elapsed() < secs(ROLLBACK_SECS + 30), "the feature version is still old");
        disturb(member).await;
    }
    assert!(start.elapsed() >= secs(ROLLBACK_SECS), "raised after {:?}", start.elapsed());
}

#[test]
fn leader_changes_do_not_postpone_the_new_feature_version() {
    with_old_members().run(async |cluster| {
        upgrade_all(&cluster).await;
        assert_raised_on_time(&cluster, async |member| cluster.move_leader(member).await.unwrap())
            .await;
    });
}

#[test]
fn rolling_restarts_do_not_postpone_the_new_feature_version() {
    with_old_members().run(async |cluster| {
        upgrade_all(&cluster).await;
        let restart = async |member| change_build(&cluster, member, /* is_old */ false).await;
        assert_raised_on_time(&cluster, restart).await;
    });
}

#[test]
fn rollback_of_one_member_restarts_the_countdown() {
    with_old_members().run(async |cluster| {
        upgrade_all(&cluster).await;
        sleep(secs(40)).await;
        for member in cluster.members() {
            assert!((10.0..30.0).contains(&remaining_secs(&cluster, member).await));
        }
        let (_, status) = cluster.client(0).http_get("/status").await.unwrap();
        assert!(status.contains(r#""feature_version":7"#), "{status}");
        assert!(!status.contains(NO_COUNTDOWN), "{status}");

        change_build(&cluster, 2, /* is_old */ true).await;
        sleep(secs(10)).await;
        assert_eq!(remaining_secs(&cluster, 0).await, 0.0);

        change_build(&cluster, 2, /* is_old */ false).await;
        assert_raised_on_time(&cluster, async |_| {}).await;
        sleep(secs(5)).await;
        let (_, status) = cluster.client(0).http_get("/status").await.unwrap();
        assert!(status.contains(NO_COUNTDOWN), "{status}");
    });
}

/// An old build records no feature version for a cluster that it bootstraps with a member missing.
#[test]
fn added_member_neither_ends_nor_restarts_the_countdown() {
    let scenario = with_old_members().spare_members(1);
    scenario.configure(|plan| plan.options.old_feature_version = 1).run(async |cluster| {
        upgrade_all(&cluster).await;
        sleep(secs(20)).await;

        cluster.client(0).add_member(3).await.unwrap();
        sleep(secs(15)).await;

        assert!(!is_raised(&cluster).await);
        assert!((1.0..35.0).contains(&remaining_secs(&cluster, 0).await));
    });
}
