//! The output of `detcdutl triage`.

use super::report::{Condition, Report};
use super::verdict::{Verdict, newest_intact};
use detcd_env::escape::{printable, shell_word};

pub(super) fn print_report(report: &Report) {
    println!("member   {report}");
    println!("id       {:x} of cluster {:x}", report.member_id, report.cluster_id);

    for damage in &report.damage {
        println!("damage   {damage}");
    }
    if report.condition == Condition::Recovering {
        println!("damage   the member lost part of its log and has not recovered yet");
    }
    if report.has_halted {
        println!("halted   the member detected a conflicting cluster history");
    }

    println!("intact   up to {}", report.intact);
    if report.readable > report.intact {
        let missing = report.readable.index - report.readable_count;
        println!("readable up to {}, with {missing} missing", report.readable);
    }
    print!("\n");
}

/// Prints which directory is best, what would be lost, and which commands to run next.
pub(super) fn print_verdict(reports: &[Report]) {
    match Verdict::of(reports) {
        Verdict::NothingLeft => {
            println!("best     none: no directory has data");
            println!("next     Examine the other members, or restore a backup.");
        }
        Verdict::SeveralHistories(histories) => {
            println!("best     unknown: these directories have different histories");
            print_histories(&histories);
            println!("lost     the writes of each history that you do not choose");
            println!("next     Save each member's keys by running this on its machine:");
            print_backup_commands(reports);
            println!(
                "         Then rerun triage with only the directories that share one history."
            );
        }
        Verdict::Restart(best) => {
            print_best(best, reports);
            println!(
                "lost     nothing, according to these logs: a quorum of voters has complete data"
            );
            println!("warning  This assumes that no member was wiped, forced, or started from an");
            println!("         old copy, which the logs do not always show. If in doubt,");
            println!(
                "         first save the keys of every member, including any not listed here:"
            );
            print_backup_commands(reports);
            println!("next     Start the members as usual. Do not force a new cluster.");
        }
        Verdict::CorruptData => {
            print_try_start();
            println!(
                "best     unknown: an unknown number of keys are missing from corrupt data files"
            );
            println!("next     Salvage each directory, and restore the most complete backup:");
            print_backup_commands(reports);
        }
        Verdict::ForceNewCluster(best) => {
            print_try_start();
            print_best(best, reports);
            print_losses(best, best.intact.index, reports);
            print_force_new_cluster("next", best);

            for other in reports.iter().filter(|other| other.readable > best.intact) {
                println!(
                    "or       {other} has later entries, but is missing earlier data. For details, \
                     run:"
                );
                print_backup_command(other);
            }
        }
        Verdict::Salvage(best) => {
            print_try_start();
            print_best(best, reports);
            if best.readable_count < best.readable.index {
                println!("lost     the corrupt data, which the salvage command will list");
            }
            print_losses(best, best.readable.index, reports);
            println!("next     Save its keys, and restore that file on all members:");
            print_backup_command(best);

            if let Some(other) = newest_intact(reports) {
                print_force_new_cluster("or", other);
            }
        }
    }
}

/// Prints what each history holds, and where it forks from the first one.
fn print_histories(histories: &[Vec<&Report>]) {
    let first = histories[0][0];
    for (number, reports) in (1..).zip(histories) {
        println!("history  {number} of {}:", histories.len());
        for report in reports {
            println!("           {report}, up to {}", report.intact);
        }

        let longest = reports[0];
        if number == 1 {
            continue;
        } else if longest.cluster_id != first.cluster_id {
            println!("fork     history {number} belongs to another cluster than history 1");
        } else if let Some(shared) = longest.history.last_shared(&first.history) {
            println!(
                "fork     after entry {shared}: history 1 has {} later entries, and history \
                 {number} has {}",
                first.intact.index.saturating_sub(shared),
                longest.intact.index.saturating_sub(shared)
            );
        } else {
            println!("fork     histories 1 and {number} have no known entry in common");
        }
    }
}

/// Recommends trying a normal restart first, because the reports can't show whether the members
/// could repair each other.
fn print_try_start() {
    println!(
        "first    Start all members that still have their data, if you have not already tried."
    );
    println!(
        "         They may repair each other without loss. Continue only if none serves clients."
    );
}

/// Prints the best directory, and warns about examined members that are missing from its member
/// list.
fn print_best(best: &Report, reports: &[Report]) {
    println!("best     {best}");

    if best.voters.is_empty() {
        return;
    }

    // Logs do not show whether a removal was forced.
    for other in reports {
        if other.member_id != best.member_id && !best.lists(other.member_id) {
            println!("warning  It does not list {other} as a member. If a new cluster was");
            println!("         forced, that directory may have writes that this one lacks.");
        }
    }
}

/// Prints what is lost if the cluster resumes from entry `kept` of `best`.
fn print_losses(best: &Report, kept: u64, reports: &[Report]) {
    let last = reports.iter().map(|report| report.last_index).fold(kept, u64::max);
    if last > kept {
        println!("lost     entries {} to {last}, and any later ones", kept + 1);
    } else {
        println!("lost     any entries after {kept}; none is readable here");
    }

    let mut unexamined = Vec::new();
    for voter in &best.voters {
        if !reports.iter().any(|report| report.member_id == *voter) {
            unexamined.push(printable(&best.name_of(*voter)));
        }
    }
    if !unexamined.is_empty() {
        unexamined.sort();
        println!("warning  Not examined: {}. These may have later writes.", unexamined.join(", "));
        println!("         Take the next step only if that data is permanently lost.");
    }
}

/// Prints the commands that force a new cluster from this member. `label` is the first column.
fn print_force_new_cluster(label: &str, report: &Report) {
    println!("{label:8} Recover from entry {} using only {report}:", report.intact.index);
    if report.condition == Condition::Damaged {
        println!("           detcdutl salvage {} --write", report.directory_flags());
    }
    println!("           detcd ITS_USUAL_FLAGS --force-new-cluster");
}

fn print_backup_commands(reports: &[Report]) {
    for report in reports {
        print_backup_command(report);
    }
}

fn print_backup_command(report: &Report) {
    // The file belongs in the current directory, whatever the member is called.
    let file = shell_word(&format!("{}.db", report.name_of(report.member_id).replace('/', "_")));
    println!("           detcdutl salvage {} --backup {file}", report.directory_flags());
}
