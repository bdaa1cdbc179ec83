//! Tests `backup` against a member without a quorum.

use crate::{WAIT, run, split_args, start, stdout_of};
use harness::eventually;
use std::{fs, io};

#[test]
fn possibly_stale_backup_is_saved_but_fails_and_keeps_compared_backups() -> io::Result<()> {
    let mut cluster = start(2, &[]);
    let endpoint = cluster.endpoints().remove(0);
    let dir = cluster.members[0].dir.with_file_name("backups");
    let line = format!("backup {} --keep 1", dir.display());

    let result = stdout_of(&endpoint, &format!("{line} --command-timeout=60s"), "");
    let (path, _) = result.split_once(": checked,").expect(&result);
    let compared = dir.join("detcd-20200101-000000.db");
    fs::rename(path, &compared)?;
    let older = dir.join("detcd-20190101-000000.db");
    fs::copy(&compared, &older)?;

    cluster.kill(1)?;
    for _ in 0..2 {
        let output = run(&endpoint, &split_args(&line), "");
        let (path, _) =
            output.stdout.split_once(": intact, but may be stale").expect(&output.stderr);
        assert!(fs::exists(path)?, "{output}");
        assert_eq!(output.status.code(), Some(1), "{output}");
        assert!(output.stderr.contains("Warning: this backup may be stale"), "{output}");
        assert!(compared.exists() && older.exists());
    }

    cluster.spawn(1)?;
    eventually(WAIT, "a compared backup replaces all other files", || {
        run(&endpoint, &split_args(&line), "");
        fs::read_dir(&dir).unwrap().count() == 1
    });
    assert!(!compared.exists());
    Ok(())
}

/// The request arrives while the member still has a leader, and must not wait for a read to time
/// out, which takes seven seconds.
#[test]
fn snapshot_is_served_right_after_the_quorum_is_lost() -> io::Result<()> {
    let cluster = start(2, &[]);
    let file = cluster.members[0].dir.with_file_name("snapshot.db");
    let line = format!("snapshot save {} --command-timeout=5s", file.display());

    cluster.freeze(1)?;
    stdout_of(&cluster.endpoints()[0], &line, "");
    Ok(())
}
