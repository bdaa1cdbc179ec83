//! `migrate`: moves the clients of another cluster to this one, and back
//! (`docs/tutorials/switch.md`).
//!
//! This program only submits a command, which the cluster's leader carries out. So the command
//! continues if this program ends, and it is safe to repeat.
//!
//! `check` and `files` prepare a migration, and `back` returns by way of a backup.

mod back;
mod check;
mod files;
mod rpc;
mod steps;

use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::migrate::rpc::ask;
use crate::detcdctl::migrate::steps::ARCHIVER_STEP;
use crate::detcdctl::options::Options;
use crate::detcdctl::output::{Format, json};
use clap::Subcommand;
use detcd_client::Client;
use detcd_proto::etcdserverpb::MemberListRequest;
use detcd_proto::raftpb::MigrationCommand::{self, NoCommand};
use detcd_proto::raftpb::MigrationPhase::{
    Closing, Finished, Following, Retired, Returning, Serving,
};
use detcd_proto::raftpb::{MigrateResponse, MigrationState};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// How often the result of a command is asked for.
const POLL: Duration = Duration::from_millis(50);
/// How long to wait for a result. This is more than the sum of the leader's own timeouts.
const RESULT_TIMEOUT: Duration = Duration::from_secs(300);
const SLOW_WAY: &str = "\nIf that can't be fixed, the slow way back loses nothing either. But it \
                        can't be undone, and clients wait until you have restored the source from \
                        a backup:\n  detcdctl migrate back --snapshot FILE";
const REPEAT: &str = "{}; the command may still be done: see `migrate status`, or repeat it";

/// Moves the clients of a running etcd to this cluster, and back.
#[derive(Subcommand)]
pub(crate) enum Migrate {
    /// Checks whether detcd can copy a running etcd cluster (the source). Changes nothing.
    Check {
        /// The client URLs of etcd, separated by commas.
        #[arg(long, required = true, value_delimiter = ',', value_name = "URLS")]
        from: Vec<String>,
    },
    /// Writes this node's files for each step, and a script that installs them.
    Files(files::Args),
    /// Shows which cluster serves the clients, how far the other lags, and the next step.
    Status,
    /// Compares the hashes of both clusters now. Meanwhile one member of etcd applies no writes.
    Compare,
    /// Stops the source, and lets this cluster serve its clients.
    Switch,
    /// Lets the source serve again.
    Back {
        /// Take the slow way: end this cluster's service for good, write its last backup to this
        /// new file, and print the commands that restore the source from it. Clients wait until
        /// then.
        #[arg(long, value_name = "FILE")]
        snapshot: Option<PathBuf>,
    },
    /// Stops writing back, and stops the source for good.
    Finish,
}

/// Runs a subcommand of `migrate`. Most are submitted to the cluster, and polled for their result.
pub(crate) async fn run(command: Migrate, options: &Options) -> Result<()> {
    options.output.refuse(&[Format::Table, Format::Fields, Format::Protobuf])?;
    let (command, plan) = match command {
        Migrate::Check { from } => return check::check(from, options).await,
        Migrate::Files(args) => return files::run(args, options).await,
        Migrate::Status => (NoCommand, ""),
        Migrate::Compare => (MigrationCommand::Compare, "Comparing the hashes of both clusters."),
        Migrate::Switch => (
            MigrationCommand::Switch,
            "Checking and comparing both clusters. Then clients are cut off from the source, and \
             go on here.",
        ),
        Migrate::Back { snapshot: Some(path) } => return back::run(&path, options).await,
        Migrate::Back { snapshot: None } => (
            MigrationCommand::Back,
            "Writing the remaining revisions back to the source. Then clients are cut off from \
             this cluster, and go on at the source.",
        ),
        Migrate::Finish => (
            MigrationCommand::Finish,
            "Ending the write-back. If that succeeds, the source gets the alarm CORRUPT.",
        ),
    };

    let mut client = options.connect().await?;
    let status = ask(&mut client, NoCommand).await?;
    if command == NoCommand {
        if options.output.format == Format::Json {
            println!("{}", to_json(&status));
        } else {
            println!("{}", describe(&status, client.connector().address()));
        }
        return Ok(());
    }

    println!("{plan}");
    let mut state = status.state.unwrap_or_default();
    // If this command is already moving the clients, only wait for its result.
    let is_under_way = state.command() == command && matches!(state.phase(), Closing | Returning);
    if !is_under_way {
        let asked = ask(&mut client, command).await.map_err(outcome_unknown)?;
        state = asked.state.unwrap_or_default();
    }
    await_result(&mut client, command, state).await?;

    if matches!(command, MigrationCommand::Switch | MigrationCommand::Back) {
        println!("{ARCHIVER_STEP}");
    }
    if command == MigrationCommand::Back {
        warn_of_silent_addresses(&mut client, options).await;
    }
    Ok(())
}

/// Warns of client URLs that are dead after `migrate back`. That command needs only a quorum of the
/// source, but each URL now forwards to the source's member on its machine, which may be down.
async fn warn_of_silent_addresses(client: &mut Client, options: &Options) {
    let Ok(list) = client.call(MemberListRequest { linearizable: false }).await else {
        return;
    };

    for member in list.members {
        for url in &member.client_ur_ls {
            if options.connect_to(url).await.is_err() {
                let name = &member.name;
                eprintln!("Warning: nothing serves {url}. Check that both servers run on {name}.");
            }
        }
    }
}

/// Polls until a command has a result, and prints each change of phase. `asked` is the state right
/// after the command was submitted.
async fn await_result(
    client: &mut Client,
    command: MigrationCommand,
    asked: MigrationState,
) -> Result<()> {
    let started_at = Instant::now();
    let epoch = asked.command_epoch;
    let mut shown = asked.phase();

    while started_at.elapsed() < RESULT_TIMEOUT {
        let status = ask(client, NoCommand).await.map_err(outcome_unknown)?;
        let state = status.state.unwrap_or_default();
        if state.command_epoch > epoch {
            return Err(Failure::of(
                "another `migrate` command has replaced this one: see `migrate status`",
            )
            .because(Cause::Migration));
        }

        // After a failover, a lagging member may still report an older command. That is ignored.
        if state.command_epoch == epoch {
            match &state.result {
                Some(result) if result.has_failed => {
                    return Err(Failure::of(failure_text(command, &result.text, &state))
                        .because(Cause::Migration));
                }
                Some(result) => {
                    println!("{}", result.text);
                    return Ok(());
                }
                None if state.phase() != shown => println!("{}", who_serves(&state)),
                None => {}
            }
            shown = state.phase();
        }
        tokio::time::sleep(POLL).await;
    }
    Err(outcome_unknown(Failure::of(
        "the leader has not completed the command in time; check that it runs with --follow",
    )))
}

/// Adds to a failure that the leader may carry out the command all the same.
fn outcome_unknown(failure: Failure) -> Failure {
    failure.within(REPEAT).or_because(Cause::Migration)
}

/// Says why a command has failed, which cluster serves now, and what to try after a failed `back`.
fn failure_text(command: MigrationCommand, reason: &str, state: &MigrationState) -> String {
    let mut text = format!("{reason}. {}", who_serves(state));
    if command == MigrationCommand::Back {
        if state.phase() == Serving && state.divergence.is_empty() {
            text += "\nRepeat the command in ten seconds: another member may reach the source by \
                     then.";
        }
        text += SLOW_WAY;
    }
    text
}

fn who_serves(state: &MigrationState) -> &'static str {
    match state.phase() {
        Following => "The source serves.",
        Closing => "Clients wait for the switch.",
        Serving if state.divergence.is_empty() => "This cluster serves, and writes back.",
        Serving => "This cluster serves, and no longer writes back.",
        Returning => "Clients wait for the way back.",
        Finished => "This cluster serves.",
        Retired => "This cluster serves no more.",
    }
}

/// The output of `migrate status`. `address` is that of the member that has responded.
fn describe(status: &MigrateResponse, address: &str) -> String {
    let state = status.state.clone().unwrap_or_default();
    let phase = state.phase().as_str_name().to_lowercase();
    let mut rows = vec![("phase", format!("{phase}. {}", who_serves(&state)))];
    let part = if state.is_importing { ", in an import that is not complete" } else { "" };
    rows.push(("revision", format!("{}{part}", status.revision)));

    let source = format!("cluster {:x}", state.source_cluster_id);
    if state.is_fenced {
        rows.push(("source", format!("{source}, stopped by the alarm CORRUPT")));
    } else if status.source_revision > 0 {
        rows.push(("source", format!("{source}, last seen at {}", status.source_revision)));
        let is_known = status.source_error.is_empty();
        rows.push((
            "lag",
            if is_known { format!("{} revisions", status.lag) } else { "unknown".into() },
        ));
    }

    let compared = state.comparison.map_or("not yet".to_string(), |last| {
        let at = UNIX_EPOCH + Duration::from_millis(last.at_ms);
        let secs = SystemTime::now().duration_since(at).unwrap_or_default().as_secs();
        let verdict = if last.is_equal { "equal" } else { "DIFFERENT" };
        format!("{verdict} at revision {}, {secs} s ago", last.revision)
    });
    rows.push(("compared", compared));

    if state.command() != NoCommand {
        rows.push(("under way", state.command().as_str_name().to_lowercase()));
    }
    if !state.problem.is_empty() {
        rows.push(("problem", state.problem.clone()));
    } else if !status.source_error.is_empty() {
        rows.push(("problem", format!("on the member at {address}: {}", status.source_error)));
    }
    if !state.divergence.is_empty() {
        rows.push(("diverged", format!("{} (docs/runbooks/switch.md)", state.divergence)));
    }

    let steps = steps::of(status);
    rows.push(("last step", steps.last));
    rows.push(("next step", steps.next));

    let shown = rows.iter().filter(|(_, text)| !text.is_empty());
    shown.map(|(name, text)| format!("{name:10} {text}")).collect::<Vec<_>>().join("\n")
}

fn to_json(status: &MigrateResponse) -> String {
    let state = status.state.clone().unwrap_or_default();
    let comparison = state.comparison.unwrap_or_default();
    let steps = steps::of(status);
    json::object(&[
        ("phase", json::string(&state.phase().as_str_name().to_lowercase())),
        ("revision", status.revision.to_string()),
        ("source_revision", status.source_revision.to_string()),
        ("lag", status.lag.to_string()),
        ("importing", state.is_importing.to_string()),
        ("compared_revision", comparison.revision.to_string()),
        ("equal", comparison.is_equal.to_string()),
        ("fenced", state.is_fenced.to_string()),
        ("problem", json::string(&state.problem)),
        ("source_error", json::string(&status.source_error)),
        ("divergence", json::string(&state.divergence)),
        ("last_step", json::string(&steps.last)),
        ("next_step", json::string(&steps.next)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_problem_of_one_member_is_not_shown_as_that_of_the_cluster() {
        let status = MigrateResponse { source_error: "refused".into(), ..Default::default() };
        assert!(describe(&status, "http://a:1").contains("on the member at http://a:1: refused"));
    }
}
