//! A client that takes all the memory that a member has for calls and for requests. That excuses
//! nothing: the other clients must be served as before.

use crate::world::actors::hostile::{frame, head};
use crate::world::caller::Caller;
use crate::world::harness::addresses::client_address;
use crate::world::harness::owned::Owned;
use crate::world::harness::sockets::SimSocket;
use detcd_net::http2::PREFACE;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The least memory that a call is counted with.
const CALL_BYTES: usize = 6 << 10;
/// The beginning of a message of 448 KiB, and a whole one that reads the key `a`.
const BEGINNING: &[u8] = b"\0\0\x07\0\0";
const READ: &[u8] = b"\0\0\0\0\x05\x0a\x01a\x38\x01";

pub(crate) async fn run(mut caller: Caller, member: usize, for_ms: u64) {
    let Some(admission) = caller.cluster.server(member).map(|it| it.admission.clone()) else {
        return;
    };
    let _taking = Owned(tokio::spawn(take_all(member, admission.budget_bytes())));

    caller.end_after(for_ms);
    while caller.pause(100..=100).await {
        if admission.held_bytes() > admission.budget_bytes() / 100 * 88 {
            caller.event_log().reach("limit of memory");
        }
    }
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
        sleep(10 * POLL_INTERVAL).await;
        writing.write_all(&long).await?;
        sleep(10 * POLL_INTERVAL).await;
        writing.write_all(&rest).await
    };
    let mut responses = Vec::new();
    let _closed = futures::join!(write, reading.read_to_end(&mut responses));
}
