//! `make-mirror`: copies keys to another cluster, and then every change.

use crate::detcdctl::args::{bytes, exactly};
use crate::detcdctl::commands::keys::exclude;
use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::{Options, split_user};
use crate::detcdctl::output::background::BackgroundWriter;
use crate::help::positionals;
use bytes::Bytes;
use clap::Args;
use detcd_client::{Client, Config, Mirror, MirrorError};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How often the number of copied changes is printed.
const REPORT_EVERY: Duration = Duration::from_secs(30);

/// Continuously mirror keys to another cluster.
#[derive(Args)]
#[command(help_template = positionals(&[("<DESTINATION>", "Destination cluster endpoint")]))]
pub(crate) struct MakeMirror {
    #[arg(hide = true)]
    words: Vec<String>,
    /// Mirror only keys with this prefix.
    #[arg(long, default_value = "", value_parser = bytes())]
    prefix: Bytes,
    /// Revision to start mirroring from. With 0 or 1, copy all existing keys first.
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    rev: i64,
    /// Maximum number of operations per transaction.
    #[arg(long, value_name = "COUNT", default_value_t = 128)]
    max_txn_ops: i64,
    /// Replace --prefix with this prefix at the destination.
    #[arg(long, value_name = "PREFIX", default_value = "", value_parser = bytes())]
    dest_prefix: Bytes,
    /// Strip --prefix from keys at the destination.
    #[arg(long)]
    no_dest_prefix: bool,
    /// TLS client certificate for the destination.
    #[arg(long, value_name = "FILE", default_value = "")]
    dest_cert: String,
    /// Private key for --dest-cert.
    #[arg(long, value_name = "FILE", default_value = "")]
    dest_key: String,
    /// CA bundle for verifying the destination's certificate.
    #[arg(long, value_name = "FILE", default_value = "")]
    dest_cacert: String,
    /// Use plaintext unless the destination is an https URL or a TLS file is specified.
    #[arg(long, default_value_t = true)]
    dest_insecure_transport: bool,
    /// Destination user, as NAME or NAME:PASSWORD.
    #[arg(long, value_name = "USER", default_value = "")]
    dest_user: String,
    /// Password for --dest-user.
    #[arg(long, value_name = "PASSWORD", default_value = "")]
    dest_password: String,
}

/// Runs `make-mirror`: copies all keys, unless `--rev` is above 1, and then every later change.
pub(crate) async fn mirror(args: MakeMirror, options: &Options) -> Result<()> {
    let [address] = exactly(args.words, "make-mirror takes one destination argument")?;
    let has_dest_prefix = !args.dest_prefix.is_empty();
    exclude(args.no_dest_prefix && has_dest_prefix, "dest-prefix", "no-dest-prefix")?;

    let (user, password) =
        split_user(args.dest_user, args.dest_password, "Destination Password: ")?;
    let dest_config = Config {
        endpoints: vec![address],
        cert: args.dest_cert,
        key: args.dest_key,
        cacert: args.dest_cacert,
        insecure_transport: args.dest_insecure_transport,
        // As in etcdctl, this option applies only to the source.
        insecure_skip_tls_verify: false,
        user,
        password,
        token: String::new(),
        ..options.client.clone()
    };
    let dest_failure = |error: detcd_client::Error| {
        Failure::from(error).or_because(Cause::Destination(Box::new(dest_config.clone())))
    };
    let destination = Client::connect(dest_config.clone()).await.map_err(dest_failure)?;

    let replaces_prefix = args.no_dest_prefix || has_dest_prefix;
    let dest_prefix = if replaces_prefix { args.dest_prefix } else { args.prefix.clone() };
    let mut mirror = Mirror {
        source: options.connect().await?,
        destination,
        source_prefix: args.prefix,
        dest_prefix,
        ops_max: usize::try_from(args.max_txn_ops).unwrap_or(0).max(1),
        next_revision: if args.rev > 1 { args.rev } else { 0 },
        copied: Arc::default(),
    };
    tokio::spawn(report_progress(mirror.copied.clone()));

    let Err(error) = mirror.run().await;
    Err(match error {
        MirrorError::Source(error) => error.into(),
        MirrorError::Destination(error) => dest_failure(error),
        MirrorError::Canceled(reason) => Failure::canceled(&reason),
    })
}

async fn report_progress(copied: Arc<AtomicU64>) {
    let stdout = BackgroundWriter::stdout();
    loop {
        tokio::time::sleep(REPORT_EVERY).await;
        stdout.write(format!("{}\n", copied.load(Ordering::Relaxed)));
    }
}
