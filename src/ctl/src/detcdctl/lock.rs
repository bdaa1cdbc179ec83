//! `lock` and `elect`: only one holder at a time, for as long as this command runs.

use crate::detcdctl::args::{bytes, lossy};
use crate::detcdctl::cause::Cause;
use crate::detcdctl::failure::{ERROR, Failure, Result};
use crate::detcdctl::keys::print_range;
use crate::detcdctl::options::Options;
use crate::detcdctl::output::Output;
use bytes::Bytes;
use clap::Args;
use detcd_client::{Client, WireError};
use detcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, RangeRequest, RangeResponse,
};
use detcd_proto::v3electionpb::election_client::ElectionClient;
use detcd_proto::v3electionpb::{CampaignRequest, LeaderRequest, ResignRequest};
use detcd_proto::v3lockpb::LockRequest;
use detcd_proto::v3lockpb::lock_client::LockClient;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::{Response, Status};

/// The TTL of a candidate's lease, in seconds: how long it may stay leader after this process dies.
const ELECTION_TTL: i64 = 60;

/// Holds a lock until this command is stopped, or while a program runs.
#[derive(Args)]
#[command(
    after_help = "Arguments that begin with a dash come after two dashes: lock NAME -- ls -l"
)]
pub(crate) struct Lock {
    #[arg(value_name = "NAME [PROGRAM [ARGUMENT]...]", value_parser = bytes())]
    words: Vec<Bytes>,
    /// Seconds for which the lock stays if this process dies.
    #[arg(long, default_value_t = 10)]
    ttl: i64,
}

/// Takes part in an election, or prints who leads.
#[derive(Args)]
pub(crate) struct Elect {
    #[arg(value_name = "NAME [VALUE]", value_parser = bytes())]
    words: Vec<Bytes>,
    /// Print each leader, without taking part.
    #[arg(long, short)]
    listen: bool,
}

/// A lease that is renewed while this process runs.
struct Session {
    client: Client,
    lease: i64,
    /// The task that renews the lease. It ends when the lease is lost.
    renewal: tokio::task::JoinHandle<()>,
}

impl Session {
    async fn begin(client: &mut Client, ttl: i64) -> Result<Session> {
        let LeaseGrantResponse { id, ttl, .. } =
            client.call(LeaseGrantRequest { ttl, id: 0 }).await?;
        let ttl = Duration::from_secs(ttl.unsigned_abs());
        let renewal = tokio::spawn(renew_until_lost(client.clone(), id, ttl));
        Ok(Session { client: client.clone(), lease: id, renewal })
    }

    /// Waits for the lock or the election. An error or a signal ends the session.
    async fn acquire<T>(
        &mut self,
        call: impl Future<Output = std::result::Result<Response<T>, Status>>,
    ) -> Result<T> {
        let failure = tokio::select! {
            biased;
            () = stopped() => Failure::of("context canceled").explained(),
            result = call => match result {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status.into(),
            },
        };
        self.finish().await;
        Err(failure)
    }

    /// Revokes the lease, so that the next holder need not wait for it to expire.
    async fn finish(&mut self) {
        self.renewal.abort();
        drop(self.client.call(LeaseRevokeRequest { id: self.lease }).await);
    }
}

/// Renews a lease until it is gone, or until no renewal has succeeded for a whole TTL. By then
/// somebody else may have the lock.
async fn renew_until_lost(mut client: Client, lease: i64, ttl: Duration) {
    let renewed = Notify::new();
    let expired = async { while timeout(ttl, renewed.notified()).await.is_ok() {} };
    tokio::select! {
        biased;
        () = client.keep_alive(lease, |_| renewed.notify_one()) => {}
        () = expired => {}
    }
}

fn session_expired(text: &str) -> Failure {
    Failure::of(text).because(Cause::Server(WireError::SessionExpired))
}

/// Completes when this process gets SIGINT or SIGTERM.
async fn stopped() {
    let expect = "the kernel knows this signal";
    let mut interrupt = signal(SignalKind::interrupt()).expect(expect);
    let mut terminate = signal(SignalKind::terminate()).expect(expect);
    tokio::select! {
        biased;
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}

/// Prints the key of a lock or a leader as `get` does. Fails with `lost` if it is gone.
async fn show(client: &mut Client, key: &Bytes, lost: Failure, output: Output) -> Result<()> {
    let request = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let response = client.call(request).await?;
    if response.kvs.is_empty() {
        return Err(lost);
    }
    print_range(output, &response, false);
    Ok(())
}

pub(crate) async fn lock(args: Lock, options: &Options) -> Result<()> {
    let mut words = args.words.into_iter();
    let Some(name) = words.next() else {
        let text = "lock takes a lock name argument and an optional command to execute";
        return Err(Failure::misuse(text));
    };
    options.output.refuse_table()?;
    let program: Vec<String> = words.map(|word| lossy(&word)).collect();

    let mut client = options.connect().await?;
    let mut session = Session::begin(&mut client, args.ttl).await?;
    let request = client.request(LockRequest { name, lease: session.lease });
    let mut locks = LockClient::new(client.channel());
    let locked = session.acquire(locks.lock(request)).await?;

    let outcome = if program.is_empty() {
        hold(&mut client, &locked.key, &mut session, options.output).await
    } else {
        let revision = locked.header.map_or(0, |header| header.revision);
        run(&program, &locked.key, revision).await
    };

    // This releases the lock, because its key is deleted with the lease.
    session.finish().await;
    outcome
}

/// Holds the lock until somebody stops this process.
async fn hold(
    client: &mut Client,
    key: &Bytes,
    session: &mut Session,
    output: Output,
) -> Result<()> {
    show(client, key, Failure::of("lock lost on init"), output).await?;
    tokio::select! {
        biased;
        () = stopped() => Ok(()),
        _ = &mut session.renewal => Err(session_expired("session expired")),
    }
}

/// Runs a program while the lock is held. Its exit code becomes that of this command.
async fn run(program: &[String], key: &Bytes, revision: i64) -> Result<()> {
    let status = tokio::process::Command::new(&program[0])
        .args(&program[1..])
        .env("ETCD_LOCK_KEY", String::from_utf8_lossy(key).as_ref())
        .env("ETCD_LOCK_REV", revision.to_string())
        .status()
        .await;
    let status = status
        .map_err(|error| Failure::of(format!("{}: {error}", program[0])).because(Cause::Program))?;
    if status.success() {
        return Ok(());
    }

    let code = status.code().unwrap_or(1);
    let text = match status.signal() {
        Some(signal) => format!("signal: {signal}"),
        None => format!("exit status {code}"),
    };
    Err(Failure::new(u8::try_from(code).unwrap_or(ERROR), text).explained())
}

pub(crate) async fn elect(args: Elect, options: &Options) -> Result<()> {
    let proposal = match &args.words[..] {
        [_name] if args.listen => None,
        [_name] => return Err(Failure::misuse("no proposal argument but -l not set")),
        [_name, _] if args.listen => return Err(Failure::misuse("proposal given but -l is set")),
        [_name, proposal] => Some(proposal.clone()),
        _ => {
            let text = "elect takes one election name argument and an optional proposal argument";
            return Err(Failure::misuse(text));
        }
    };
    let name = args.words[0].clone();
    options.output.refuse_table()?;

    let client = options.connect().await?;
    match proposal {
        Some(value) => campaign(client, name, value, options.output).await,
        None => observe(client, name, options.output).await,
    }
}

/// Runs `elect --listen`: prints the key and value of each leader, until SIGINT or SIGTERM.
async fn observe(mut client: Client, name: Bytes, output: Output) -> Result<()> {
    let mut stop_signal = pin!(stopped());
    loop {
        let ended = tokio::select! {
            biased;
            () = &mut stop_signal => return Ok(()),
            ended = print_leaders(&client, name.clone(), output) => ended,
        };
        let Err(error) = ended else { return Err(Failure::of("elect: observer lost")) };

        // A learner may refuse the call itself, or accept it and then end the stream.
        if !client.leave_learner(&error).await {
            return Err(error.into());
        }
    }
}

/// Prints each leader that the current member reports, until the stream ends.
async fn print_leaders(client: &Client, name: Bytes, output: Output) -> detcd_client::Result<()> {
    let request = client.request(LeaderRequest { name });
    let mut leaders = ElectionClient::new(client.channel()).observe(request).await?.into_inner();

    while let Some(leader) = leaders.message().await? {
        let kvs = leader.kv.into_iter().collect();
        let response = RangeResponse { header: leader.header, kvs, ..RangeResponse::default() };
        print_range(output, &response, false);
    }
    Ok(())
}

/// Waits to win the election, prints its key and value, and resigns on SIGINT or SIGTERM.
async fn campaign(mut client: Client, name: Bytes, value: Bytes, output: Output) -> Result<()> {
    let mut session = Session::begin(&mut client, ELECTION_TTL).await?;
    let mut elections = ElectionClient::new(client.channel());
    let request = client.request(CampaignRequest { name, lease: session.lease, value });
    let leader = session.acquire(elections.campaign(request)).await?.leader.unwrap_or_default();

    // Lead until this process is stopped or the lease is lost.
    let shown =
        show(&mut client, &leader.key, session_expired("elect: session expired"), output).await;
    let ended = tokio::select! {
        biased;
        () = stopped() => Ok(()),
        _ = &mut session.renewal => Err(session_expired("elect: session expired")),
    };

    // Errors are returned only after the lease is revoked, so that it does not block a successor.
    let resign = elections.resign(client.request(ResignRequest { leader: Some(leader) }));
    let resigned = if ended.is_ok() { resign.await.map(drop) } else { Ok(()) };
    session.finish().await;
    shown.and(ended)?;
    Ok(resigned?)
}
