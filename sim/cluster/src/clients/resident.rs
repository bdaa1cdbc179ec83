//! Clients pinned to one member, like a kubeadm API server. In `availability` mode, each member has
//! one lease holder and one watcher.

use crate::caller::{Caller, WatchStream};
use detcd_proto::etcdserverpb::WatchCreateRequest;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;

/// Grants one lease, and renews it once in each election timeout.
pub(super) async fn hold_lease(mut caller: Caller, member: usize, ttl_secs: u64) {
    let pause_ms = caller.cluster.plan().options.election_ms;
    let mut lease = None;
    while caller.pause(pause_ms..=pause_ms).await {
        match lease {
            Some((id, _)) => _ = caller.renew(member, id).await,
            None => lease = caller.grant(member, /* id */ 0, ttl_secs as i64).await,
        }
    }
}

/// Watches all keys, on a new stream whenever the last one has ended.
pub(super) async fn watch(mut caller: Caller, member: usize) {
    let pause_ms = caller.cluster.plan().options.election_ms;
    let all_keys =
        WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };

    while caller.pause(pause_ms..=pause_ms).await {
        let mut stream = WatchStream::open(&mut caller, member, /* is_slow */ false);
        stream.send(RequestUnion::CreateRequest(all_keys.clone()));
        while stream.next(caller.time_left()).await.is_some() {}
        stream.close();
    }
}
