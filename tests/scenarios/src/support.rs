//! Helpers that several files of scenarios share.

use sim_scenario::*;

/// The key that [`put_keys`] writes for `number`.
pub(crate) fn key(number: usize) -> String {
    format!("key/{number:03}")
}

/// The value that [`put_keys`] writes for `number`.
pub(crate) fn value(number: usize) -> String {
    format!("value-{number:03}")
}

/// Writes `count` keys, one per revision.
pub(crate) async fn put_keys(client: &Client, count: usize) {
    for number in 0..count {
        client.put(key(number), value(number)).await.unwrap();
    }
}

/// Asserts that a member returns exactly what [`put_keys`] wrote.
pub(crate) async fn assert_keys(client: &Client, count: usize) {
    let values = client.get_prefix("key/").await.unwrap().into_iter().map(|kv| kv.value);
    assert_eq!(Vec::from_iter(values), Vec::from_iter((0..count).map(value)));
}

/// Pseudo-random bytes, which keep their size in a compressed data file.
pub(crate) fn incompressible(seed: usize, len: usize) -> Vec<u8> {
    let mut state = seed as u64;
    let next_byte = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state.to_be_bytes()[0]
    };
    std::iter::repeat_with(next_byte).take(len).collect()
}

/// Whether `/status` reports this state (`docs/reference/member-states.md`).
pub(crate) async fn has_state(client: &Client, state: &str) -> bool {
    let field = format!(r#""state":"{state}""#);
    client.http_get("/status").await.is_ok_and(|(_, page)| page.contains(&field))
}

/// Waits until `/status` reports this state.
#[track_caller]
pub(crate) fn wait_for_state(client: &Client, state: &str) -> impl Future<Output = ()> {
    eventually(secs(30), async || has_state(client, state).await)
}

/// Restarts a member, and waits until it serves clients.
pub(crate) async fn restart_and_wait(cluster: &Cluster, member: Member) {
    cluster.restart(member);
    let client = cluster.client(member);
    eventually(secs(30), async || client.revision().await.is_ok()).await;
}
