//! After healing, one client takes all the memory that a member has for calls and for requests.
//! Another client must be served at once nonetheless.

use super::progress::{is_calm, is_whole};
use crate::checker::{Guarantee, Violation};
use crate::history::Outcome;
use crate::model::{Put, Range, Request, Span};
use crate::random::SimRng;
use crate::world::actors::client::Caller;
use crate::world::actors::hostile::{frame, head};
use crate::world::harness::addresses::client_address;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::{GREEDY_NODE, QUIET_NODE};
use crate::world::harness::owned::Owned;
use crate::world::harness::sockets::{self, SimSocket};
use crate::world::harness::waiting::{wait_for_leader, wait_until};
use detcd_net::http2::PREFACE;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;

const SECOND: u64 = 1_000_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The least memory that a call is counted with.
const CALL_BYTES: usize = 6 << 10;
/// The beginning of a message of 448 KiB, and a whole one that reads the key `a`.
const BEGINNING: &[u8] = b"\0\0\x07\0\0";
const READ: &[u8] = b"\0\0\0\0\x05\x0a\x01a\x38\x01";

/// In the runs whose members have little memory.
pub(super) async fn check(cluster: &Cluster, core: &[usize]) {
    let (plan, event_log) = (cluster.plan(), cluster.event_log());
    if !plan.options.has_little_memory()
        || !sockets::carry_grpc()
        || !is_calm(cluster)
        || !is_whole(cluster, core)
    {
        return;
    }
    wait_for_leader(cluster, core).await;
    let member = *SimRng::new(plan.seed, "greedy").pick(core);
    let Some(server) = cluster.server(member) else { return };
    let admission = server.admission.clone();
    let budget_bytes = admission.budget_bytes();
    drop(server);
    let before = admission.held_bytes();
    let greedy = Owned(cluster.client_node(GREEDY_NODE).spawn(take_all(member, budget_bytes)));
    let is_full = || admission.held_bytes() > budget_bytes / 100 * 88;
    if wait_until(cluster, event_log.now() + 10 * SECOND, POLL_INTERVAL, is_full).await.is_some() {
        // Its last calls arrive meanwhile.
        sleep(25 * POLL_INTERVAL).await;
        let quiet = cluster.client_node(QUIET_NODE).spawn(ask(cluster.clone(), member));
        quiet.await.expect("a client does not panic");
        event_log.reach("served beside a greedy client");
    }
    drop(greedy);
    let is_free = || admission.held_bytes() < before + budget_bytes / 32;
    wait_until(cluster, event_log.now() + 10 * SECOND, POLL_INTERVAL, is_free).await;
}

/// Completes one request, and then begins more than the member has memory for.
async fn take_all(member: usize, budget_bytes: usize) {
    let Ok(socket) = SimSocket::connect(client_address(member)).await else { return };
    let (mut reading, mut writing) = tokio::io::split(socket);
    let (mut first, mut rest) = (PREFACE.to_vec(), Vec::new());
    frame(&mut first, (4, 0, 0), &[]);
    frame(&mut first, (1, 4, 1), &head("/etcdserverpb.KV/Range"));
    frame(&mut first, (0, 1, 1), READ);
    // Later heads name the two fields that the first has put into the table of HPACK.
    let mut streams = (3..).step_by(2);
    let mut long = Vec::new();
    for stream in streams.by_ref().take(32) {
        frame(&mut long, (1, 4, stream), b"\x83\x86\xbf\xbe");
        frame(&mut long, (0, 0, stream), BEGINNING);
    }
    // Short calls take what the long requests have to leave.
    for stream in streams.take(budget_bytes / 4 / CALL_BYTES) {
        frame(&mut rest, (1, 4, stream), b"\x83\x86\xbf\xbe");
    }

    let write = async {
        writing.write_all(&first).await?;
        sleep(25 * POLL_INTERVAL).await;
        writing.write_all(&long).await?;
        sleep(10 * POLL_INTERVAL).await;
        writing.write_all(&rest).await
    };
    let mut responses = Vec::new();
    let _closed = futures::join!(write, reading.read_to_end(&mut responses));
}

async fn ask(cluster: Cluster, member: usize) {
    let event_log = cluster.event_log();
    let mut caller = Caller::new(QUIET_NODE, cluster.members(), CALL_TIMEOUT, event_log.clone());
    for number in 0..4 {
        let request = match number % 2 {
            0 => Request::Put(Put::of("quiet", format!("quiet-{number}"))),
            // It is too long to be part of the call itself.
            _ => Request::Range(Range::of(Span::one("q".repeat(3000)))),
        };
        let called = event_log.now();
        let outcome = caller.ask(member, request).await;
        if !matches!(outcome, Outcome::Done(_)) {
            let text = format!("beside a greedy client, a call to m{member} fails: {outcome:?}");
            return event_log.violated(Violation::new(Guarantee::NotStarved, Some(called), text));
        }
    }
}
