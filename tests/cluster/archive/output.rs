//! Keys, values and file names stay text in the output of the archive commands.

use crate::archive::testbed::{Testbed, check_contains};
use anyhow::{Result, ensure};
use harness::Run;

#[test]
fn control_characters_in_values_are_escaped() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.client.put("text", "visible\rhidden\u{b}\u{c}\u{85}")?;
    testbed.client.put("json", "{\"field\":\"\u{9b}2J\u{7f}\"}")?;
    testbed.client.put("key\u{1b}[2J", "\u{1b}]0;title\u{7}")?;
    testbed.run("snapshot save TARGET")?;

    for line in ["history ** --glob", "archive diff TARGET ** --glob --from 1"] {
        let printed = testbed.run(line)?;
        check_contains(&printed, r"visible\u000dhidden")?;
        let is_text = |letter: char| letter == '\n' || !letter.is_control();
        ensure!(printed.chars().all(is_text), "{printed:?}");
    }
    Ok(())
}

#[test]
fn printed_restore_command_quotes_the_file_name() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.start_archiver(&["--verify-every=0"])?.stop()?;

    let file = testbed.path("last night; $(date).db");
    let printed = testbed.ctl("archive restore TARGET").arg(&file).try_run_ok()?;
    check_contains(&printed, &format!("snapshot restore '{}' ", file.display()))
}
