//! Alarms that a client raises.

use crate::binary;
use crate::support::client::{channel, put, status, with_timeout};
use crate::support::members::stop;
use crate::support::space::assert_no_space;
use crate::support::timeouts::TIMEOUT;
use crate::support::tools::ctl;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::{AlarmRequest, AlarmType};
use harness::Cluster;
use std::time::Duration;

#[tokio::test]
async fn nospace_raised_by_a_client_stays_until_it_is_disarmed() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let member_id = status(&url).await.unwrap().header.unwrap().member_id;

    let action = AlarmAction::Activate.into();
    let alarm = AlarmRequest { action, member_id, alarm: AlarmType::Nospace.into() };
    with_timeout(MaintenanceClient::new(channel(&url)).alarm(alarm)).await.unwrap();

    // The restart loads a checkpoint. A member then checks its alarm once per second.
    stop(&mut cluster, 0);
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert_no_space("the alarm should stay", put(&url, "key", "value").await);

    let report = crate::support::tools::doctor(&url);
    assert!(report.contains("a client has probably raised it"), "{report}");

    ctl(&url, "alarm disarm");
    put(&url, "key", "value").await.unwrap();
}
