//! `make-mirror`: copies keys to another cluster, and then every change.

use crate::detcdctl::args::exactly;
use crate::detcdctl::failure::{Cause, Failure, Result};
use crate::detcdctl::keys::{below, exclude};
use crate::detcdctl::options::{Options, split_user};
use crate::detcdctl::watch::end_reason;
use bytes::Bytes;
use clap::Args;
use detcd_client::{Client, Config, Watch};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use detcd_proto::mvccpb::event::EventType;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Keys in one read of the first copy.
const PAGE_KEYS: i64 = 1000;
/// How often the number of copied changes is printed.
const REPORT_EVERY: Duration = Duration::from_secs(30);

/// Copies keys to another cluster until it is stopped, and prints how many.
#[derive(Args)]
pub(crate) struct MakeMirror {
    #[arg(value_name = "DESTINATION")]
    words: Vec<String>,
    /// Only keys that begin with this.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Copy only the changes from this revision on.
    #[arg(long, default_value_t = 0)]
    rev: i64,
    /// At most so many changes in one transaction.
    #[arg(long, default_value_t = 128)]
    max_txn_ops: i64,
    /// Let the copies begin with this instead.
    #[arg(long, default_value = "")]
    dest_prefix: String,
    /// Remove the prefix from the copies.
    #[arg(long)]
    no_dest_prefix: bool,
    /// Certificate for the destination.
    #[arg(long, default_value = "")]
    dest_cert: String,
    /// Private key of this certificate.
    #[arg(long, default_value = "")]
    dest_key: String,
    /// CAs that the destination's certificate is signed by.
    #[arg(long, default_value = "")]
    dest_cacert: String,
    /// Use TLS only for https, or if a file is given.
    #[arg(long, default_value_t = true)]
    dest_insecure_transport: bool,
    /// User at the destination, as NAME or NAME:PASSWORD.
    #[arg(long, default_value = "")]
    dest_user: String,
    /// Password of this user.
    #[arg(long, default_value = "")]
    dest_password: String,
}

/// The other cluster, and the names of the copies there.
struct Mirror {
    client: Client,
    from: Bytes,
    to: Bytes,
    ops_max: usize,
    copied: Arc<AtomicU64>,
}

pub(crate) async fn mirror(args: MakeMirror, options: &Options) -> Result<()> {
    let [address] = exactly(args.words, "make-mirror takes one destination argument")?;
    let (prefix, to) = (&args.prefix, &args.dest_prefix);
    exclude(args.no_dest_prefix && !to.is_empty(), "dest-prefix", "no-dest-prefix")?;
    let (user, password) =
        split_user(args.dest_user, args.dest_password, "Destination Password: ")?;
    let there = Config {
        endpoints: vec![address],
        cert: args.dest_cert,
        key: args.dest_key,
        cacert: args.dest_cacert,
        insecure_transport: args.dest_insecure_transport,
        user,
        password,
        token: String::new(),
        ..options.client.clone()
    };
    let to = if args.no_dest_prefix || !to.is_empty() { to } else { prefix };
    let copied = Arc::new(AtomicU64::new(0));
    let mut mirror = Mirror {
        client: Client::connect(there.clone())
            .await
            .map_err(|error| Failure::from(error).because(Cause::Destination(Box::new(there))))?,
        from: prefix.to_string().into(),
        to: to.to_string().into(),
        ops_max: usize::try_from(args.max_txn_ops).unwrap_or(0).max(1),
        copied: copied.clone(),
    };
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            println!("{}", copied.load(Ordering::Relaxed));
        }
    });
    let mut client = options.connect().await?;
    let next = match args.rev {
        revision if revision > 1 => revision,
        _ => mirror.copy_all(&mut client).await? + 1,
    };
    mirror.follow(&mut client, next).await
}

impl Mirror {
    fn name(&self, key: &[u8]) -> Bytes {
        [&self.to[..], key.strip_prefix(&self.from[..]).unwrap_or(key)].concat().into()
    }

    /// Copies all keys as they are at one revision, and returns it.
    async fn copy_all(&mut self, client: &mut Client) -> Result<i64> {
        let (mut key, range_end) = below(&self.from);
        let mut revision = 0;
        loop {
            let request = RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                limit: PAGE_KEYS,
                revision,
                ..RangeRequest::default()
            };
            let page = client.call(request).await?;
            if revision == 0 {
                revision = page.header.unwrap_or_default().revision;
            }
            let Some(last) = page.kvs.last() else { return Ok(revision) };
            key = [&last.key[..], b"\0"].concat().into();
            let puts = page.kvs.iter().map(|kv| self.put(&kv.key, kv.value.clone())).collect();
            self.write(puts).await?;
            if !page.more {
                return Ok(revision);
            }
        }
    }

    fn put(&self, key: &[u8], value: Bytes) -> Request {
        let key = self.name(key);
        Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })
    }

    async fn write(&mut self, requests: Vec<Request>) -> Result<()> {
        for part in requests.chunks(self.ops_max) {
            let ops = part.iter().map(|request| RequestOp { request: Some(request.clone()) });
            let request = TxnRequest { success: ops.collect(), ..TxnRequest::default() };
            self.client.call(request).await?;
            self.copied.fetch_add(part.len() as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Copies each change from a revision on; the changes of one revision in one transaction.
    async fn follow(&mut self, client: &mut Client, mut next: i64) -> Result<()> {
        loop {
            let (key, range_end) = below(&self.from);
            let create = WatchCreateRequest {
                key,
                range_end,
                start_revision: next,
                ..WatchCreateRequest::default()
            };
            let refusal = match client.watch(create).await {
                Ok(responses) => self.copy_changes(responses, &mut next).await?,
                Err(error) => Refusal::Stream(error.to_string()),
            };
            let (Refusal::Stream(text) | Refusal::Canceled(text)) = &refusal;
            match (client.renew_token(detcd_client::WireError::parse(text)).await, refusal) {
                (true, _) => {}
                (false, Refusal::Stream(_)) => client.reconnect().await,
                (false, Refusal::Canceled(text)) => return Err(Failure::of(text)),
            }
        }
    }

    /// Copies what one watch reports, until it ends. `next` is the first revision not yet copied.
    async fn copy_changes(&mut self, mut responses: Watch, next: &mut i64) -> Result<Refusal> {
        loop {
            let response = match responses.message().await {
                Ok(Some(response)) if response.canceled => {
                    return Ok(Refusal::Canceled(end_reason(&response)));
                }
                Ok(Some(response)) => response,
                Ok(None) => return Ok(Refusal::Stream(String::new())),
                Err(error) => return Ok(Refusal::Stream(error.to_string())),
            };
            let changes = response.events.into_iter();
            let changes: Vec<_> = changes
                .map(|event| (event.r#type() == EventType::Put, event.kv.unwrap_or_default()))
                .collect();
            for revision in changes.chunk_by(|(_, a), (_, b)| a.mod_revision == b.mod_revision) {
                let requests = revision.iter().map(|(is_put, kv)| match is_put {
                    true => self.put(&kv.key, kv.value.clone()),
                    false => Request::RequestDeleteRange(DeleteRangeRequest {
                        key: self.name(&kv.key),
                        ..DeleteRangeRequest::default()
                    }),
                });
                self.write(requests.collect()).await?;
                *next = revision[0].1.mod_revision + 1;
            }
        }
    }
}

/// Why a watch has ended.
enum Refusal {
    /// Another member may help.
    Stream(String),
    Canceled(String),
}
