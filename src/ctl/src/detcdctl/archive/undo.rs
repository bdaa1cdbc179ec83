//! `undo`: reverts keys in a running cluster after showing a preview.

use super::inspect::verb;
use super::matching::Matching;
use super::reporter::Reporter;
use super::target::{self, Scratch};
use super::time_args;
use super::values::Decoder;
use crate::detcdctl::args::bytes;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::Format;
use crate::detcdctl::output::quoting::quote;
use bytes::Bytes;
use clap::Args;
use detcd_archive::{Error, LeaseState, RecoveryPoint, SkipReason, Source, Undo, UndoOptions};

/// A preview lists at most this many keys of each kind. `--dry-run` lists all.
const PREVIEW_KEYS_MAX: usize = 20;

const OTHER_HISTORY: &str = "Warning: this cluster's history differs from the backup's. Unless \
    the cluster was restored or emptied since, the backup belongs to another cluster.";

const AFTER_HELP: &str = "\
Previews the changes and asks for confirmation, then applies them as ordinary transactions that
watchers can see. Keys created after the target point are deleted unless --only-deleted is set. A
key that changes after the preview is skipped, unless it was created and then deleted again. Keys
that have or had a lease may be locks, so they are listed and skipped. If the command is
interrupted, run it again.

Examples:
  detcdctl undo /config/ --prefix --to 1234
  detcdctl undo /config/ --prefix --archive last-night.db
  detcdctl undo /teams/red '/apps/*/red/**' --glob --to '10m ago' --archive s3://bucket/prod";

/// Revert keys to an earlier point in time (beta).
#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Flags {
    /// Keys, prefixes or glob patterns, reverted in the order given.
    #[arg(value_name = "KEY", required = true, value_parser = bytes())]
    words: Vec<Bytes>,
    #[command(flatten)]
    matching: Matching,
    /// Point in time: a revision, a timestamp such as 2026-03-01T14:30:00Z, or "10m ago". For a
    /// backup file, defaults to the backup's revision.
    #[arg(long, value_parser = time_args::point, required_unless_present = "archive")]
    #[arg(value_name = "MOMENT")]
    to: Option<RecoveryPoint>,
    /// Archive or backup file to read from. Required for a time or a compacted revision.
    #[arg(long)]
    archive: Option<String>,
    /// Read from this archive generation, such as one from before a restore.
    #[arg(long, requires = "archive")]
    generation: Option<i64>,
    /// Apply the changes even if the archive or backup appears to belong to another cluster.
    #[arg(long, requires = "archive")]
    allow_other_cluster: bool,
    /// Restore deleted keys only, leaving existing keys unchanged.
    #[arg(long)]
    only_deleted: bool,
    /// Restore leased keys with their lease if it still exists. This can recreate a released lock.
    #[arg(long)]
    with_leases: bool,
    /// Restore keys whose lease no longer exists as permanent keys, instead of skipping them.
    #[arg(long)]
    detach_leases: bool,
    /// List all changes without applying them.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    decoder: Decoder,
    #[command(flatten)]
    scratch: Scratch,
}

impl Flags {
    /// The value of `--archive`, if that is a single backup.
    fn backup_file(&self) -> Option<&str> {
        self.archive.as_deref().filter(|archive| target::is_backup_file(archive))
    }

    /// The point in time to revert to. Fails if the source does not support it.
    fn point(&self) -> Result<RecoveryPoint> {
        let has_backup_file = self.backup_file().is_some();
        let text = match self.to {
            _ if has_backup_file && self.generation.is_some() => {
                "a backup file has no generations: omit --generation"
            }
            Some(RecoveryPoint::Time(_)) if has_backup_file => {
                "a backup file has no timestamps: omit --to, or specify a revision"
            }
            Some(RecoveryPoint::Time(_) | RecoveryPoint::Latest) if self.archive.is_none() => {
                "the cluster does not record timestamps: pass --archive, or use a revision from \
                 `history`"
            }
            Some(point) => return Ok(point),
            None if has_backup_file => return Ok(RecoveryPoint::Latest),
            None => {
                "--archive is not a backup file: check the path, or pass --to if it is an archive"
            }
        };
        Err(Failure::usage(text))
    }

    fn preview_limit(&self) -> usize {
        if self.dry_run { usize::MAX } else { PREVIEW_KEYS_MAX }
    }
}

pub(crate) async fn run(args: Flags, options: &Options) -> Result<()> {
    options.output.reject(&[Format::Json, Format::Table, Format::Fields, Format::Protobuf])?;
    let undo_options = UndoOptions {
        keys: args.matching.key_set(&args.words)?,
        point: args.point()?,
        generation: args.generation,
        allow_other_cluster: args.allow_other_cluster,
        with_leases: args.with_leases,
        detach_leases: args.detach_leases,
        only_deleted: args.only_deleted,
    };

    let undo = plan(&args, &undo_options, options).await?;
    if args.decoder.is_set() {
        print_values(&undo, &args).await?;
    }
    print_preview(&undo, &args);
    report_unmatched_arguments(&undo, &args)?;
    if undo.is_from_other_history {
        println!("{OTHER_HISTORY}");
    }
    if args.dry_run {
        return Ok(());
    }

    if undo.is_from_other_history && !args.allow_other_cluster {
        let text = format!(
            "nothing was changed, because the backup appears to belong to another cluster: check \
             --endpoints and --archive, or run it again with {} --allow-other-cluster",
            rerun_flags(&undo)
        );
        return Err(Failure::of(text).explained());
    }
    if !undo.changes.is_empty() {
        if !args.yes {
            confirm()?;
        }
        apply(&undo, options).await?;
    }

    // Skipping these keys is a failure only if the operator asked to include leased keys.
    let count = undo.leased.iter().filter(|(_, state)| !undo_options.allows(*state)).count();
    if count > 0 {
        let text = format!("Leased keys skipped: {count}");
        if args.with_leases || args.detach_leases {
            return Err(Failure::of(text).explained());
        }
        println!("{text}");
    }
    Ok(())
}

fn confirm() -> Result<()> {
    print!("Type yes to continue: ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;

    if answer.trim() != "yes" {
        return Err(Failure::of("nothing was changed: answer yes, or pass --yes").explained());
    }
    Ok(())
}

async fn plan(args: &Flags, undo_options: &UndoOptions, options: &Options) -> Result<Undo> {
    let source = if let Some(file) = args.backup_file() {
        Source::Backup(target::open_backup(file).await?)
    } else if let Some(archive) = &args.archive {
        Source::Archive(target::open(archive, &args.scratch)?)
    } else {
        Source::Cluster
    };

    match Undo::plan(&mut options.connect().await?, &source, undo_options).await {
        Err(error @ Error::Compacted(_)) if args.archive.is_none() => Err(Failure::from(error)
            .with_context("{}: pass --archive to read it from an archive or a backup file")),
        result => Ok(result?),
    }
}

/// Shows how the values would change. Decoding affects only this output, not the values written.
async fn print_values(undo: &Undo, args: &Flags) -> Result<()> {
    for change in undo.changes.iter().take(args.preview_limit()) {
        if let Some(after) = &change.after {
            let diff = args.decoder.diff(change.before.as_ref(), after).await?;
            println!("{} {}\n{diff}", verb(change), quote(&change.key));
        }
    }
    Ok(())
}

fn print_preview(undo: &Undo, args: &Flags) {
    let source = match undo.generation {
        Some(number) => format!("generation {number} of the archive"),
        None if args.backup_file().is_some() => "the backup file".to_string(),
        None if args.archive.is_some() => {
            "the cluster's history, because that revision is not in the archive".to_string()
        }
        None => "the cluster's history".to_string(),
    };
    println!("Reverting from revision {} to {} using {source}.", undo.planned_at, undo.revision);

    let limit = args.preview_limit();
    for action in ["create", "update", "delete"] {
        let changes = undo.changes.iter().filter(|change| verb(change) == action);
        let keys: Vec<Bytes> = changes.map(|change| change.key.clone()).collect();
        print_keys(&format!("Keys to {action}"), &keys, limit);
    }
    for state in [LeaseState::Alive, LeaseState::Ended, LeaseState::New] {
        let leased = undo.leased.iter().filter(|(_, found)| *found == state);
        let keys: Vec<Bytes> = leased.map(|(key, _)| key.clone()).collect();
        print_keys(lease_title(state, args), &keys, limit);
    }

    match undo.changes.len() {
        0 if !undo.leased.is_empty() => {}
        0 if args.matching.is_exact() => println!(
            "Nothing to change. Add --prefix to match keys by prefix, or --glob to match a \
             pattern."
        ),
        0 => println!("Nothing to change."),
        1 => {}
        _ => println!("This is not atomic: clients may see some of the changes before the others."),
    }
}

/// If several key arguments were given, reports those that match no change, since they may be
/// typos.
fn report_unmatched_arguments(undo: &Undo, args: &Flags) -> Result<()> {
    if undo.changes.is_empty() {
        return Ok(());
    }

    let advice = if args.matching.is_exact() { " Did you mean --prefix or --glob?" } else { "" };
    for word in &args.words {
        let selector = args.matching.selector(word.clone())?;
        if !undo.changes.iter().any(|change| selector.matches(&change.key)) {
            println!("Note: no key changes for {}.{advice}", quote(word));
        }
    }
    Ok(())
}

fn lease_title(state: LeaseState, args: &Flags) -> &'static str {
    match state {
        LeaseState::Alive if args.with_leases => "Keys to write with their lease",
        LeaseState::Alive => "Skipped keys whose lease still exists (see --with-leases)",
        LeaseState::Ended if args.detach_leases => {
            "Keys that will never expire because their lease is gone"
        }
        LeaseState::Ended => "Skipped keys whose lease is gone (see --detach-leases)",
        LeaseState::New => "Skipped keys with a new lease, such as locks",
    }
}

fn print_keys(title: &str, keys: &[Bytes], limit: usize) {
    if keys.is_empty() {
        return;
    }

    println!("{title}: {}", keys.len());
    for key in keys.iter().take(limit) {
        println!("  {}", quote(key));
    }
    if keys.len() > limit {
        println!("  and {} more (use --dry-run to list all)", keys.len() - limit);
    }
}

/// The flags that select the same state again. A relative time such as "10m ago" would not.
fn rerun_flags(undo: &Undo) -> String {
    match undo.generation {
        Some(number) => format!("--to {} --generation {number}", undo.revision),
        None => format!("--to {}", undo.revision),
    }
}

async fn apply(undo: &Undo, options: &Options) -> Result<()> {
    // Reconnect, because the confirmation prompt may have been open for a long time.
    let mut client = options.connect().await?;
    let reporter = Reporter::default();
    let total = undo.changes.len() as i64;
    let applied = undo.apply(&mut client, |done| reporter.progress("keys", done as i64, total));

    let advice = format!("{{}}; the undo is incomplete: run it again with {}", rerun_flags(undo));
    let outcome = applied.await.map_err(|error| Failure::from(error).with_context(&advice))?;

    println!("Keys reverted: {}", outcome.applied);
    for (key, reason) in &outcome.skipped {
        let reason = match reason {
            SkipReason::Changed => "it has changed since the preview",
            SkipReason::LeaseEnded => "its lease expired or was revoked after the preview",
            SkipReason::TooLarge => "it exceeds --max-request-bytes",
        };
        println!("Skipped {}: {reason}", quote(key));
    }
    if !outcome.skipped.is_empty() {
        let text = format!("{} of {total} keys were not reverted", outcome.skipped.len());
        return Err(Failure::of(text).explained());
    }
    Ok(())
}
