//! `make-mirror`: copies keys to another cluster, and then every change.

use crate::args::{Args, command, number, switch, text};
use crate::failure::{Failure, Result};
use crate::keys::below;
use crate::options::{Options, split_user};
use bytes::Bytes;
use clap::{ArgMatches, Command};
use detcd_client::{Client, Config};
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

pub fn mirror_command() -> Command {
    let about = "Copies keys to another cluster until it is stopped, and prints how many";
    command("make-mirror", "DESTINATION", about)
        .arg(text("prefix", "", "Only keys that begin with this"))
        .arg(number("rev", "0", "Copy only the changes from this revision on"))
        .arg(number("max-txn-ops", "128", "At most so many changes in one transaction"))
        .arg(text("dest-prefix", "", "Let the copies begin with this instead"))
        .arg(switch("no-dest-prefix", "Remove the prefix from the copies"))
        .arg(text("dest-cert", "", "Certificate for the destination"))
        .arg(text("dest-key", "", "Private key of this certificate"))
        .arg(text("dest-cacert", "", "Authorities that the destination's certificate is signed by"))
        .arg(switch("dest-insecure-transport", "Use TLS only for https, or if a file is given"))
        .arg(text("dest-user", "", "User at the destination, as NAME or NAME:PASSWORD"))
        .arg(text("dest-password", "", "Password of this user"))
}

/// The other cluster, and the names of the copies there.
struct Mirror {
    client: Client,
    from: Bytes,
    to: Bytes,
    ops_max: usize,
    copied: Arc<AtomicU64>,
}

pub async fn mirror(matches: &ArgMatches, options: &Options) -> Result<()> {
    let args = Args(matches);
    let address = args.only_word("make-mirror takes one destination argument")?;
    let (prefix, to) = (args.text("prefix"), args.text("dest-prefix"));
    if args.is("no-dest-prefix") && !to.is_empty() {
        let text =
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
        return Err(Failure::misuse(text));
    }
    let text = |name: &str| args.text(name).to_string();
    let (user, password) =
        split_user(text("dest-user"), text("dest-password"), "Destination Password: ")?;
    let there = Config {
        endpoints: vec![address],
        cert: text("dest-cert"),
        key: text("dest-key"),
        cacert: text("dest-cacert"),
        insecure_transport: args.given::<bool>("dest-insecure-transport").is_none_or(|on| *on),
        user,
        password,
        token: String::new(),
        ..options.client.clone()
    };
    let to = if args.is("no-dest-prefix") || !to.is_empty() { to } else { prefix };
    let copied = Arc::new(AtomicU64::new(0));
    let mut mirror = Mirror {
        client: Client::connect(there).await?,
        from: prefix.to_string().into(),
        to: to.to_string().into(),
        ops_max: usize::try_from(args.number("max-txn-ops")).unwrap_or(0).max(1),
        copied: copied.clone(),
    };
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            println!("{}", copied.load(Ordering::Relaxed));
        }
    });
    let mut client = options.connect().await?;
    let next = match args.number("rev") {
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
            if let Ok(mut answers) = client.watch(create).await {
                while let Ok(Some(answer)) = answers.message().await {
                    if answer.canceled {
                        let text = "etcdserver: mvcc: required revision has been compacted";
                        return Err(Failure::of(text));
                    }
                    let changes = answer.events.into_iter();
                    let changes: Vec<_> = changes
                        .map(|event| {
                            let is_put = event.r#type() == EventType::Put;
                            (is_put, event.kv.unwrap_or_default())
                        })
                        .collect();
                    for revision in
                        changes.chunk_by(|(_, a), (_, b)| a.mod_revision == b.mod_revision)
                    {
                        let requests = revision.iter().map(|(is_put, kv)| match is_put {
                            true => self.put(&kv.key, kv.value.clone()),
                            false => Request::RequestDeleteRange(DeleteRangeRequest {
                                key: self.name(&kv.key),
                                ..DeleteRangeRequest::default()
                            }),
                        });
                        self.write(requests.collect()).await?;
                        next = revision[0].1.mod_revision + 1;
                    }
                }
            }
            client.reconnect().await;
        }
    }
}
