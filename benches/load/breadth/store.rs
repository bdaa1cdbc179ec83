//! The stores that cells run on. Each is loaded once, with the same contents on every server.

use crate::cgroup::Cgroup;
use crate::client::objects::{self, NAMESPACES};
use crate::client::{LARGE_QUOTA, auth, connect, find_leader, kv, mix, requests, shuffle, text};
use crate::members::{Members, start_with_tls};
use anyhow::Result;
use bytes::Bytes;
use detcd_proto::authpb::permission::Type;
use detcd_proto::etcdserverpb as pb;
use futures::{StreamExt, TryStreamExt, stream};
use harness::Cluster;
use harness::certificates::Certificates;
use pb::request_op::Request;
use rcgen::{KeyPair, PKCS_RSA_SHA256};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::PathBuf;
use tonic::transport::Channel;

/// The prefix of the loaded keys. Cells create any other keys outside it.
pub(super) const PODS: &str = "/registry/pods/";
/// The number of requests in flight, unless a cell says otherwise.
pub(super) const CLIENTS: usize = 50;

/// etcd keeps its last 5,000 log entries in memory, so large ones would count against it.
const KEYS_PER_TXN: u64 = 10;
/// Each round creates, deletes and compacts as many keys as the store holds.
const AGING_ROUNDS: u64 = 2;

/// What a store has been through, and how its servers are configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Kind {
    /// Never compacted.
    Fresh,
    /// Half rewritten, and compacted after many short-lived keys.
    Aged,
    /// Fresh, with values from 20 bytes to 200 kB.
    Mixed,
    /// Fresh, with mTLS, authentication and simple tokens.
    Secured,
    /// Like `Secured`, with JWTs.
    Jwt,
    /// Aged, on three members.
    Cluster,
}

/// A kind of store at one size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Shape {
    pub(super) kind: Kind,
    /// A multiple of `NAMESPACES`.
    pub(super) keys: u64,
}

/// A server binary with its flags. Its command-line tools are in the same directory.
pub(super) struct Program {
    /// `etcd` or `detcd`.
    pub(super) name: &'static str,
    pub(super) binary: PathBuf,
    pub(super) flags: Vec<String>,
}

/// The running members of one server, with their data.
pub(super) struct Store<'a> {
    pub(super) shape: Shape,
    pub(super) program: &'a Program,
    pub(super) members: Members,
    /// Set in the cold mode. Declared after `members`, because only an empty cgroup can be removed.
    pub(super) slow_disk: Option<Cgroup>,
    /// Where clients connect: a follower, if there is one.
    pub(super) url: String,
    /// The revision before the last [`Shape::updates`] puts of the load.
    pub(super) old_revision: i64,
}

impl Kind {
    /// The usual size, and ten times that.
    pub(super) fn shapes(self, scale: f64) -> [Shape; 2] {
        let usual = if self == Kind::Cluster { 3.0 } else { 10.0 };
        let keys = (usual * scale).ceil().max(1.0) as u64 * NAMESPACES;
        [keys, 10 * keys].map(|keys| Shape { kind: self, keys })
    }
}

impl Shape {
    /// For example, `aged-100k`.
    pub(super) fn name(self) -> String {
        format!("{:?}-{}k", self.kind, self.keys / 1000).to_lowercase()
    }

    /// The average size of a value.
    pub(super) fn value_bytes(self) -> usize {
        if self.kind == Kind::Aged { 2048 } else { 1024 }
    }

    /// The size of this key's value.
    pub(super) fn value_bytes_of(self, key: &[u8]) -> usize {
        if self.kind != Kind::Mixed {
            return self.value_bytes();
        }
        match key.iter().fold(0, |hash, byte| mix(hash ^ u64::from(*byte))) % 500 {
            0 => 200_000,
            1..=50 => 5000,
            small => small as usize / 2 - 5,
        }
    }

    /// The number of keys that the load updates at its end, each in a revision of its own.
    pub(super) fn updates(self) -> u64 {
        match self.kind {
            Kind::Fresh | Kind::Aged | Kind::Mixed => self.keys / 2,
            Kind::Secured | Kind::Jwt | Kind::Cluster => self.keys / 10,
        }
    }

    /// The size of all values, including the history.
    pub(super) fn data_bytes(self) -> u64 {
        (self.keys + self.updates()) * self.value_bytes() as u64
    }

    /// The number of keys in so many namespaces.
    pub(super) fn keys_in(self, namespaces: u64) -> u64 {
        self.keys / NAMESPACES * namespaces
    }

    /// The key at a position in a random order, which is different for each `pass`.
    pub(super) fn key(self, pass: u64, position: u64) -> Bytes {
        objects::key((0..=pass).fold(position % self.keys, |number, _| shuffle(number, self.keys)))
    }

    /// Gives that key a new value.
    pub(super) fn put(self, pass: u64, position: u64) -> pb::PutRequest {
        let key = self.key(pass, position);
        let value = text((pass << 32) + position, self.value_bytes_of(&key));
        requests::put(key, value)
    }

    /// The key of the load's last update, which is its only change since `old_revision`.
    pub(super) fn quiet_key(self) -> Bytes {
        self.key(pass::UPDATE, self.updates() - 1)
    }
}

/// The orders in which keys are visited.
pub(super) mod pass {
    pub(super) const CREATE: u64 = 0;
    pub(super) const REWRITE: u64 = 1;
    pub(super) const UPDATE: u64 = 2;
    pub(in crate::breadth) const CELL: u64 = 3;
}

impl<'a> Store<'a> {
    /// Starts the members and writes the keys.
    pub(super) async fn load(
        shape: Shape,
        program: &'a Program,
        certificates: &Certificates,
    ) -> Result<Store<'a>> {
        let cluster = start(shape.kind, program, certificates)?;
        let follower = (find_leader(&cluster).await? + 1) % cluster.members.len();
        let url = cluster.members[follower].client_url.clone();
        let channel = connect(&url).await?;

        write(&channel, shape, pass::CREATE, shape.keys).await?;
        if matches!(shape.kind, Kind::Aged | Kind::Cluster) {
            write(&channel, shape, pass::REWRITE, shape.keys / 2).await?;
            for round in 0..AGING_ROUNDS {
                requests::churn_keys(&channel, round, shape.keys).await?;
            }
        }

        let old_revision = objects::revision(&channel).await?;
        let update = async |position| {
            kv(&channel).put(shape.put(pass::UPDATE, position)).await?;
            Ok(())
        };
        concurrently(shape.updates() - 1, CLIENTS, update).await?;
        update(shape.updates() - 1).await?;

        if matches!(shape.kind, Kind::Secured | Kind::Jwt) {
            auth::enable(&channel, Type::Readwrite).await?;
        }
        Ok(Store {
            shape,
            program,
            members: Members::new(cluster),
            slow_disk: None,
            url,
            old_revision,
        })
    }

    /// The first revision of the last tenth of the load's updates, and their number.
    pub(super) fn recent_updates(&self) -> (i64, u64) {
        let count = self.shape.updates() / 10;
        (self.old_revision + 1 + (self.shape.updates() - count) as i64, count)
    }
}

/// The first key of a namespace. `NAMESPACES` gives the end of all keys.
pub(super) fn namespace(number: u64) -> Bytes {
    format!("{PODS}namespace-{number:04}").into()
}

/// Runs `request` for each number below `count`, with `clients` in flight. Returns `count`.
pub(super) async fn concurrently(
    count: u64,
    clients: usize,
    request: impl AsyncFn(u64) -> Result<()>,
) -> Result<u64> {
    let requests = stream::iter(0..count).map(|number| request(number));
    requests.buffer_unordered(clients).try_collect::<()>().await?;
    Ok(count)
}

fn start(kind: Kind, program: &Program, certificates: &Certificates) -> Result<Cluster> {
    let mut cluster = match kind {
        Kind::Fresh | Kind::Aged | Kind::Mixed => Cluster::prepare(&program.binary, 1, &[])?,
        Kind::Secured | Kind::Jwt => certificates.prepare(&program.binary, 1, true)?,
        Kind::Cluster => Cluster::prepare(&program.binary, 3, &[])?,
    };

    cluster.add_flag(LARGE_QUOTA.into());
    for flag in &program.flags {
        cluster.add_flag(flag.clone());
    }
    if kind == Kind::Jwt {
        let key = cluster.members[0].dir.with_file_name("jwt.key");
        fs::write(&key, KeyPair::generate_for(&PKCS_RSA_SHA256)?.serialize_pem())?;
        cluster.add_flag(format!("--auth-token=jwt,sign-method=RS256,priv-key={}", key.display()));
    }

    match kind {
        Kind::Secured | Kind::Jwt => start_with_tls(cluster),
        Kind::Fresh | Kind::Aged | Kind::Mixed | Kind::Cluster => Ok(cluster.start_all()?),
    }
}

/// Writes the first `count` keys of a pass, in transactions.
async fn write(channel: &Channel, shape: Shape, pass: u64, count: u64) -> Result<()> {
    let commit = async |number| {
        let positions = number * KEYS_PER_TXN..(number + 1) * KEYS_PER_TXN;
        let puts = positions.map(|position| Request::RequestPut(shape.put(pass, position)));
        kv(channel).txn(requests::txn(puts)).await?;
        Ok(())
    };
    concurrently(count / KEYS_PER_TXN, CLIENTS, commit).await.map(drop)
}
