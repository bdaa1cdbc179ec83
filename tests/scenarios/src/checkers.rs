//! Tests of the scenario harness itself: what must fail does, with a useful report.

use sim_check::history::calls::Request;
use sim_check::history::rejections::NOT_SENT;
use sim_check::observation::Observation;
use sim_scenario::*;
use std::panic::catch_unwind;
use std::path::Path;
use std::sync::Mutex;

#[test]
#[should_panic(expected = "Linearizability")]
fn stale_read_fails_without_an_assertion() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.isolate(2);
        cluster.client(0).put("k", "v").await.unwrap();
        cluster.client(2).get_serializable("k").await.unwrap();

        // Plant the bug: record the stale response as that of a linearizable read.
        let event_log = cluster.internals().event_log();
        let mut read = event_log.view().history.calls.last().unwrap().clone();
        read.request = Request::Range(pb::RangeRequest { key: "k".into(), ..Default::default() });
        event_log.observe(Observation::Called(read));
    });
}

#[test]
#[should_panic(expected = "RejectedIsNotApplied")]
fn write_that_is_applied_twice_fails_without_an_assertion() {
    Scenario::new().members(1).run(async |cluster| {
        cluster.client(0).put("k", "v").await.unwrap();
        cluster.client(0).put("k", "v").await.unwrap();

        // Plant the bug: claim that the second put never reached the member.
        let event_log = cluster.internals().event_log();
        let context = event_log.view().history.calls.last().unwrap().context.clone();
        let number = context.number.unwrap();
        event_log.record_return(number, context, &Err(tonic::Status::unavailable(NOT_SENT)));
    });
}

#[test]
#[should_panic(expected = "a spawned task failed")]
fn panic_in_a_detached_task_fails() {
    Scenario::new().members(1).run(async |cluster| {
        cluster.spawn(async {
            sleep(secs(5)).await;
            panic!("a spawned task failed");
        });
    });
}

#[test]
#[should_panic(expected = "call `wait_for_exit`")]
fn canceled_wait_does_not_hide_a_later_exit() {
    Scenario::new().run(async |cluster| {
        assert_eq!(timeout(millis(10), cluster.wait_for_exit(2)).await, None);
        cluster.wipe_disk(2);
        cluster.restart(2);
        sleep(secs(5)).await;
    });
}

#[test]
#[should_panic(expected = "cannot control the same setting")]
fn timed_fault_cannot_silently_end_a_named_one() {
    Scenario::new().members(1).run(async |cluster| {
        cluster.clock_skew(0, Skew::Rate(2.0));
        cluster.inject(Fault::ClockRate { target: Target::Leader, per_mille: 500, for_ms: 1 });
    });
}

#[test]
fn wait_for_log_ignores_the_previous_process() {
    Scenario::new().members(1).run(async |cluster| {
        cluster.restart(0);
        cluster.wait_for_log(0, "ready to serve client requests").await;
        assert_eq!(cluster.log(0).matches("ready to serve client requests").count(), 2);
    });
}

#[test]
fn restore_brings_back_the_root_password_and_leases_of_the_snapshot() {
    Scenario::new().members(1).run(async |cluster| {
        let client = cluster.client(0);
        client.enable_auth().await.unwrap();
        client.put_with_lease("k", "v", client.grant(10).await.unwrap()).await.unwrap();
        let snapshot = client.save_snapshot().await.unwrap();

        let name = "root".into();
        let password = "new".into();
        let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
        client.call(change).await.unwrap();

        cluster.restore(&snapshot).await;
        assert_eq!(client.get_prefix("").await.unwrap().len(), 1);
        sleep(secs(12)).await;
        assert_eq!(client.get_prefix("").await.unwrap(), []);
    });
}

#[test]
#[should_panic(expected = "timeline: target/timelines/")]
fn server_panic_fails_and_keeps_the_timeline() {
    Scenario::new().members(1).run(async |cluster| {
        cluster.internals().spawn_in_process(0, async |_| panic!("a server failed")).unwrap().await;
    });
}

#[test]
#[should_panic(expected = "snapshot-cuont")]
fn unknown_flag_fails() {
    Scenario::new().flag("snapshot-cuont", 1).run(async |_| {});
}

#[test]
fn failure_report_has_the_assertion_seed_command_and_timeline() {
    let failure = catch_unwind(|| {
        Scenario::new().members(1).run(async |cluster| assert_eq!(cluster.leader().await, 7));
    });
    let report = *failure.unwrap_err().downcast::<String>().unwrap();

    for part in ["right: 7", file!(), "seed: ", " scenario checkers::failure_report_has"] {
        assert!(report.contains(part), "{part:?} is missing from:\n{report}");
    }
    let (_, page) = report.split_once("timeline: ").unwrap();
    assert!(Path::new("../..").join(page).is_file(), "{report}");
}

#[test]
fn same_seed_gives_the_same_trace() {
    let [first, second] = [(); 2].map(|()| {
        let hashes = Mutex::new(Vec::new());
        Scenario::new().background_load(50).run(async |cluster| {
            cluster.power_cut(cluster.leader().await);
            sleep(secs(1)).await;
            hashes.lock().unwrap().push(cluster.internals().event_log().lock().trace.hash());
        });
        // Seeds run concurrently, and finish in any order.
        let mut hashes = hashes.into_inner().unwrap();
        hashes.sort_unstable();
        hashes
    });

    assert!(!first.is_empty());
    assert_eq!(first, second);
}
