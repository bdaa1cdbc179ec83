//! The command line of the load generator.

use crate::churn::ChurnOptions;
use crate::large::LargeOptions;
use crate::publish::options::PublishOptions;
use crate::secure::Security;
use clap::builder::{StringValueParser, TypedValueParser};
use clap::{ArgAction, Args, Parser, Subcommand, ValueEnum};
use std::path::PathBuf;

/// Runs one workload on a running cluster, or starts clusters of detcd and etcd and compares them.
#[derive(Parser)]
#[command(name = "load", bin_name = "cargo bench --profile dist --bench load --")]
#[command(args_conflicts_with_subcommands = true, args_override_self = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) comparison: Option<Comparison>,
    #[command(flatten)]
    pub(crate) workload: Option<Options>,
}

#[derive(Subcommand)]
pub(crate) enum Comparison {
    /// Runs groups of workloads on members of etcd and of detcd in turn.
    #[command(mut_arg("etcd", |arg| arg.required(true)))]
    Compare(CompareOptions),
    /// Compares, and writes the result into the README and docs/reference/performance.md.
    Publish(PublishOptions),
    /// Long puts, a member that catches up, and a backup, over each round trip of --rtt.
    #[command(mut_arg("etcd", |arg| arg.required(true)))]
    Distance(CompareOptions),
    /// A quiet client alone, and beside floods of lists, puts, watches and logins.
    #[command(mut_arg("etcd", |arg| arg.required(true)))]
    Flood(CompareOptions),
    /// The memory and disk of one member: after a fill, and while it overwrites 10 GiB in a loop.
    Operate(CompareOptions),
    /// Updates of millions of keys, during a scrub, a compaction, a backup and a replacement.
    Large(LargeOptions),
    /// An hour of writes, leases and watches: do memory, disk, open files and latency stay flat?
    Churn(ChurnOptions),
    /// The load of a Kubernetes cluster; history is compacted every 5 minutes.
    Kubernetes(CompareOptions),
}

/// What the clients of a workload do over and over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    Put,
    Range,
    RangePrefix,
    Txn,
    Mixed,
    /// --total puts, with --clients watchers on each stream.
    Watch,
    LeaseGrant,
    LeaseKeepalive,
    /// Puts beside --clients watches on one stream.
    PutWatched,
    /// Puts beside --clients watchers that begin --keyspace revisions ago.
    PutLaggard,
    /// Puts while --clients leases expire.
    LeaseDue,
    /// Puts beside --clients that send the largest requests allowed.
    PutGreedy,
    Failover,
}

#[derive(Clone, Debug, Parser)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    #[arg(value_name = "WORKLOAD")]
    pub(crate) kind: Kind,
    /// Client addresses.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379", action = ArgAction::Set)]
    pub(crate) endpoints: Vec<String>,
    /// Connections, spread over the endpoints.
    #[arg(long, default_value_t = 1)]
    pub(crate) conns: usize,
    /// Clients, spread over the connections.
    #[arg(long, default_value_t = 1, default_value_if("kind", "put-laggard", "0"))]
    pub(crate) clients: usize,
    /// Operations.
    #[arg(long, default_value_t = 10_000)]
    pub(crate) total: u64,
    /// Keys in use.
    #[arg(long, default_value_t = 10_000)]
    pub(crate) keyspace: u64,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    pub(crate) val_size: usize,
    /// Keys a page of range-prefix.
    #[arg(long, default_value_t = 1000)]
    pub(crate) page: u64,
    /// Operations a second over all clients; 0 for no limit.
    #[arg(long, default_value_t = 0)]
    pub(crate) rate: u64,
    /// The order of keys; put defaults to sequential.
    #[arg(long = "order", value_name = "sequential|random", action = ArgAction::Set)]
    #[arg(value_parser = is("sequential"), default_value = "random")]
    #[arg(default_value_if("kind", "put", "sequential"))]
    pub(crate) sequential: bool,
    /// Linearizable or serializable reads.
    #[arg(long = "consistency", value_name = "l|s", action = ArgAction::Set)]
    #[arg(value_parser = is("s"), default_value = "l")]
    pub(crate) serializable: bool,
    /// Threads of the load generator.
    #[arg(long, default_value_t = 1)]
    pub(crate) threads: usize,
    /// Report the CPU time and memory of these processes.
    #[arg(long, value_delimiter = ',')]
    pub(crate) server_pids: Vec<u32>,
    /// Give up after this time.
    #[arg(long, default_value_t = 300)]
    pub(crate) limit_seconds: u64,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CompareOptions {
    /// The baseline: etcd, or another detcd. Without it, only detcd is measured.
    #[arg(long)]
    pub(crate) etcd: Option<PathBuf>,
    /// The detcd to measure.
    #[arg(long, default_value = env!("CARGO_BIN_EXE_detcd"))]
    pub(crate) detcd: PathBuf,
    /// Members of each cluster.
    #[arg(long, default_value_t = 3)]
    pub(crate) members: usize,
    /// compare, distance, flood: how often each cluster is started anew.
    #[arg(long, default_value_t = 3)]
    pub(crate) rounds: usize,
    /// Only these groups; operate has size and loop.
    #[arg(long, value_delimiter = ',')]
    pub(crate) groups: Vec<String>,
    /// Divide every total by this number.
    #[arg(long, default_value_t = 1)]
    pub(crate) shrink: u64,
    /// compare: leaders killed a round, and as many frozen.
    #[arg(long, default_value_t = 1)]
    pub(crate) failovers: usize,
    /// Threads of the load generator.
    #[arg(long, default_value_t = 1)]
    pub(crate) threads: usize,
    /// compare: how much security is on.
    #[arg(long = "secure", default_value = "none")]
    pub(crate) security: Security,
    /// compare: delay every port by this round trip. distance: a list, by default 2,40.
    #[arg(long, value_name = "MS", value_delimiter = ',', conflicts_with = "security")]
    pub(crate) rtt: Vec<u64>,
    /// kubernetes: nodes, which renew a lease every 10 s.
    #[arg(long, default_value_t = 1000)]
    pub(crate) nodes: u64,
    /// kubernetes: pods a second; each is written five times within 10 s.
    #[arg(long, default_value_t = 10)]
    pub(crate) pods: u64,
    /// kubernetes: how long it runs.
    #[arg(long, default_value_t = 60)]
    pub(crate) seconds: u64,
    /// operate: keys in the database.
    #[arg(long, default_value_t = 1_000_000)]
    pub(crate) keys: u64,
    /// operate: bytes of a value.
    #[arg(long, default_value_t = 256)]
    pub(crate) val_size: usize,
}

fn is(word: &'static str) -> impl TypedValueParser<Value = bool> {
    StringValueParser::new().map(move |text| text == word)
}

impl Options {
    /// Parses a workload and its flags, separated by spaces.
    pub(crate) fn of(line: &str) -> Options {
        Options::parse_from(["load"].into_iter().chain(line.split(' '))).completed()
    }

    /// Gives each endpoint a scheme, and each connection a client.
    pub(crate) fn completed(mut self) -> Options {
        assert!(self.conns > 0 && self.keyspace > 0 && self.threads > 0, "{self:?}");
        for endpoint in self.endpoints.iter_mut().filter(|endpoint| !endpoint.contains("://")) {
            endpoint.insert_str(0, "http://");
        }
        // In these workloads, the clients do not make the measured operations.
        use Kind::{LeaseDue, PutGreedy, PutLaggard, PutWatched, Watch};
        if ![Watch, PutWatched, PutLaggard, LeaseDue, PutGreedy].contains(&self.kind) {
            self.clients = self.clients.max(self.conns);
        }
        self
    }
}
