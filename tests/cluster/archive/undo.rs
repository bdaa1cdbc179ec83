//! Tests for the guarantees of `detcdctl undo`.

use crate::archive::testbed::{EXIT_FAILURE, TIMEOUT, Testbed, check_contains, check_failure};
use anyhow::{Context, Result, ensure};
use detcd_proto::etcdserverpb::LeaseRevokeRequest;
use harness::{Output, Run, retry};
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Stdio};

/// The keys after `make_unwanted_changes` and its undo.
const UNDONE: [&str; 3] = ["app/deleted=old", "app/updated=old", "other=new"];

/// Deletes, updates and creates a key below `app/`. Returns the command that undoes this.
fn make_unwanted_changes(testbed: &mut Testbed) -> Result<String> {
    testbed.client.put("app/deleted", "old")?;
    let good = testbed.client.put("app/updated", "old")?;

    testbed.run("del app/deleted")?;
    for key in ["app/updated", "app/created", "other"] {
        testbed.client.put(key, "new")?;
    }
    Ok(format!("undo app/ --prefix --to {good}"))
}

/// A background `detcdctl` process, killed on drop.
struct Background {
    child: Child,
    output: PathBuf,
}

impl Background {
    fn spawn(testbed: &Testbed, line: &str) -> Result<Background> {
        let output = testbed.path("output");
        let file = File::create(&output)?;
        let child = testbed
            .ctl(line)
            .stdin(Stdio::piped())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()?;
        Ok(Background { child, output })
    }

    fn wait_for(&self, text: &str) -> Result<()> {
        retry(TIMEOUT, || check_contains(&fs::read_to_string(&self.output)?, text))
    }

    fn confirm(mut self) -> Result<Output> {
        self.child.stdin.take().context("no pipe")?.write_all(b"yes\n")?;
        let status = self.child.wait()?;
        Ok(Output { status, stdout: fs::read_to_string(&self.output)?, stderr: String::new() })
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[test]
fn undo_shows_a_preview_and_writes_only_after_yes() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let undo = make_unwanted_changes(&mut testbed)?;
    let before = testbed.client.state()?;

    let preview = testbed.run(&format!("{undo} --dry-run"))?;
    for text in ["the cluster's history", "create: 1", "update: 1", "delete: 1", "not atomic"] {
        check_contains(&preview, text)?;
    }
    for answer in ["no\n", "\n", ""] {
        check_failure(
            &testbed.ctl(&undo).run_with_input(answer),
            EXIT_FAILURE,
            "nothing was changed",
        )?;
    }
    assert_eq!(testbed.client.state()?, before);

    testbed.ctl(&undo).run_with_input("yes\n").into_result()?;
    assert_eq!(testbed.client.pairs()?, UNDONE);
    Ok(())
}

#[test]
fn watchers_see_the_changes_of_an_undo() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let undo = make_unwanted_changes(&mut testbed)?;
    let revision = testbed.client.put("app/created", "watched")?;
    let watcher = Background::spawn(&testbed, &format!("watch app/ --prefix --rev {revision}"))?;
    watcher.wait_for("watched")?;

    testbed.run(&format!("{undo} --yes"))?;
    for event in ["DELETE\napp/created\n", "PUT\napp/deleted\nold", "PUT\napp/updated\nold"] {
        watcher.wait_for(event)?;
    }
    Ok(())
}

#[test]
fn a_compacted_revision_is_read_from_the_archive() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = testbed.start_archiver(&[])?;
    let undo = make_unwanted_changes(&mut testbed)?;
    let revision = testbed.client.state()?.revision;
    archiver.wait_for_revision(revision)?;
    testbed.run(&format!("compact {revision}"))?;

    check_failure(&testbed.ctl(&format!("{undo} --yes")).run(), EXIT_FAILURE, "pass --archive")?;
    check_contains(&testbed.run(&format!("{undo} --yes --archive TARGET"))?, "of the archive")?;
    assert_eq!(testbed.client.pairs()?, UNDONE);
    Ok(())
}

/// Most operators have no archive, only last night's backup.
#[test]
fn undo_restores_keys_from_a_backup_file() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let older = testbed.client.put("app/updated", "older")?;
    testbed.client.put("app/updated", "old")?;
    testbed.client.put("app/deleted", "old")?;
    testbed.run("snapshot save TARGET")?;
    make_unwanted_changes(&mut testbed)?;
    let revision = testbed.client.state()?.revision;
    testbed.run(&format!("compact {revision}"))?;

    let undo = "undo app/ --prefix --yes --archive TARGET";
    let printed = testbed.run(undo)?;
    check_contains(&printed, "to 4 using the backup file")?;
    ensure!(!printed.contains("Warning"), "{printed}");
    assert_eq!(testbed.client.pairs()?, UNDONE);

    // The file also contains earlier revisions, but no later ones and no timestamps.
    testbed.run(&format!("{undo} --to {older}"))?;
    assert_eq!(testbed.client.pairs()?, ["app/updated=older", "other=new"]);
    check_failure(&testbed.ctl(&format!("{undo} --to 5")).run(), EXIT_FAILURE, "revisions 1 to 4")?;
    check_contains(&testbed.ctl(undo).arg("--to=1h ago").run().stderr, "has no timestamps")?;
    check_contains(&testbed.ctl(undo).arg("--generation=1").run().stderr, "has no generations")?;
    check_failure(
        &testbed.ctl("archive list TARGET").run(),
        EXIT_FAILURE,
        "is a file, not an archive",
    )
}

#[test]
fn preview_warns_if_the_backup_is_from_another_cluster() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.client.put("key", "theirs")?;
    testbed.run("snapshot save TARGET")?;
    testbed.replace_cluster(&["--initial-cluster-token=other"])?;

    // Test three cases in turn: the cluster has not reached the backup's revision, has different
    // data at that revision, or has compacted it.
    for line in ["get key", "put key ours", "put key ours", "compact 3"] {
        testbed.run(line)?;
        check_contains(&testbed.run("undo key --archive TARGET --dry-run")?, "another cluster")?;
    }
    Ok(())
}

/// Checks that `undo` changes nothing unless it is told that another cluster is the source.
fn check_other_cluster_is_rejected(testbed: &mut Testbed, undo: &str) -> Result<()> {
    let before = testbed.client.state()?;
    let output = testbed.ctl(undo).run();
    ensure!(!output.status.success(), "{output}");
    check_contains(&output.stderr, "--allow-other-cluster")?;
    assert_eq!(testbed.client.state()?, before);
    Ok(())
}

#[test]
fn undo_from_another_cluster_requires_a_flag() -> Result<()> {
    let mut theirs = Testbed::start(1)?;
    theirs.client.put("unrelated", "theirs")?;
    theirs.start_archiver(&["--verify-every=0"])?.stop()?;
    let backup = theirs.path("backup.db").display().to_string();
    theirs.run(&format!("snapshot save {backup}"))?;

    let archive = format!("{} --to latest", theirs.target);
    for source in [backup, format!("{archive} --generation 1"), archive] {
        // At the source's revision, neither cluster has any of the selected keys.
        let mut ours = Testbed::start(1)?;
        ours.client.put("other", "ours")?;
        ours.client.put("app/key", "ours")?;

        let undo = format!("undo app/ --prefix --yes --archive {source}");
        check_other_cluster_is_rejected(&mut ours, &undo)?;
        ours.run(&format!("{undo} --allow-other-cluster"))?;
        assert_eq!(ours.client.pairs()?, ["other=ours"]);
    }
    Ok(())
}

/// The IDs are equal and the revision is compacted, but the backup lacks a key that is older.
#[test]
fn undo_from_a_cluster_with_the_same_ids_requires_a_flag() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.client.put("unrelated", "theirs")?;
    testbed.run("snapshot save TARGET")?;

    testbed.replace_cluster(&[])?;
    for line in ["put app/key ours", "put app/key ours", "compact 3"] {
        testbed.run(line)?;
    }
    check_other_cluster_is_rejected(&mut testbed, "undo app/ --prefix --yes --archive TARGET")
}

#[test]
fn undo_skips_a_key_that_changed_after_the_preview() -> Result<()> {
    for key in ["app/created", "app/deleted", "app/updated"] {
        let mut testbed = Testbed::start(1)?;
        let line = make_unwanted_changes(&mut testbed)?;
        let undo = Background::spawn(&testbed, &line)?;
        undo.wait_for("Type yes")?;

        testbed.client.put(key, "newer")?;
        check_failure(&undo.confirm()?, EXIT_FAILURE, "1 of 3 keys were not reverted")?;

        let mut expected = UNDONE.map(String::from).to_vec();
        expected.retain(|pair| !pair.starts_with(key));
        expected.push(format!("{key}=newer"));
        expected.sort();
        assert_eq!(testbed.client.pairs()?, expected);
    }
    Ok(())
}

#[test]
fn undo_with_only_deleted_skips_existing_keys() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let undo = make_unwanted_changes(&mut testbed)?;

    testbed.run(&format!("{undo} --only-deleted --yes"))?;
    let expected = ["app/created=new", "app/deleted=old", "app/updated=new", "other=new"];
    assert_eq!(testbed.client.pairs()?, expected);
    Ok(())
}

/// By default, undo skips deleted keys that had a lease. `--with-leases` restores those whose lease
/// still exists, and `--detach-leases` restores the others without one.
#[test]
fn leased_keys_are_restored_only_on_request() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let alive = testbed.client.put_leased("app/alive")?;
    let revoked = testbed.client.put_leased("app/gone")?;
    let undo = format!("undo app/ --prefix --yes --to {}", testbed.client.state()?.revision);
    testbed.run("del app/ --prefix")?;
    testbed.client.call(LeaseRevokeRequest { id: revoked })?;

    check_contains(&testbed.run(&undo)?, "(see --with-leases): 1\n  \"app/alive\"")?;
    assert!(testbed.client.pairs()?.is_empty());

    let output = testbed.ctl(&undo).arg("--with-leases").run();
    check_failure(&output, EXIT_FAILURE, "is gone (see --detach-leases): 1")?;
    assert_eq!(testbed.client.pairs()?, ["app/alive=leased"]);

    check_contains(&testbed.run(&format!("{undo} --detach-leases"))?, "lease is gone: 1")?;
    let leases: Vec<i64> = testbed.client.state()?.keys.iter().map(|kv| kv.lease).collect();
    assert_eq!(leases, [alive, 0]);
    check_contains(&testbed.run(&format!("{undo} --detach-leases"))?, "Nothing to change")
}

#[test]
fn an_interrupted_undo_can_be_repeated() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    for number in 100..300 {
        testbed.client.put(&format!("app/{number}"), "old")?;
    }
    let expected = testbed.client.pairs()?;
    let undo = format!("undo app/ --prefix --yes --to {}", testbed.client.state()?.revision);
    testbed.run("del app/ --prefix")?;

    // Interrupt the undo with a missing permission. Unlike a kill, this always stops it after the
    // same transaction.
    for line in [
        "user add root:secret",
        "user add app:secret",
        "role add app",
        "role grant-permission app read app/ --prefix",
        "role grant-permission app write app/100 app/290",
        "user grant-role app app",
        "auth enable",
    ] {
        testbed.run(line)?;
    }
    check_failure(
        &testbed.ctl(&undo).arg("--user=app:secret").run(),
        EXIT_FAILURE,
        "run it again",
    )?;
    testbed.run("auth disable --user=root:secret")?;
    let missing_count = expected.len() - testbed.client.pairs()?.len();
    ensure!((1..expected.len()).contains(&missing_count), "{missing_count} keys are missing");

    check_contains(&testbed.run(&undo)?, &format!("Keys reverted: {missing_count}\n"))?;
    assert_eq!(testbed.client.pairs()?, expected);
    check_contains(&testbed.run(&undo)?, "Nothing to change")
}

/// Regardless of flags, undo never deletes or overwrites a key that now has a new, live lease.
#[test]
fn undo_skips_a_lock_that_is_currently_held() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let revoked_lease = testbed.client.put_leased("app/service")?;
    let undo = make_unwanted_changes(&mut testbed)?;
    testbed.client.call(LeaseRevokeRequest { id: revoked_lease })?;
    let lock = testbed.client.put_leased("app/lock")?;
    let service = testbed.client.put_leased("app/service")?;

    let output = testbed.ctl(&format!("{undo} --yes --with-leases --detach-leases")).run();
    check_failure(&output, EXIT_FAILURE, "Leased keys skipped: 2")?;
    let leases: Vec<i64> = testbed.client.state()?.keys.iter().map(|kv| kv.lease).collect();
    // The keys are app/deleted, app/lock, app/service, app/updated and other.
    assert_eq!(leases, [0, lock, service, 0, 0]);
    Ok(())
}

/// Undo restores only the keys that match its arguments, each once, and writes them in the order of
/// the arguments.
#[test]
fn keys_and_patterns_are_restored_in_argument_order() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = testbed.start_archiver(&[])?;
    for key in ["a/shop/1", "a/shop-prod/1", "b/deep/er", "z/shop", "z/shop-prod"] {
        testbed.client.put(key, "old")?;
    }
    let good = testbed.put_archived(&archiver, "other")?.revision;

    for source in ["", "--archive TARGET"] {
        testbed.run("del a --from-key")?;
        let next = testbed.client.state()?.revision + 1;
        testbed
            .run(&format!("undo z/shop b/** */shop/* a/shop/1 --glob --to {good} -y {source}"))?;

        assert_eq!(testbed.client.pairs()?, ["a/shop/1=old", "b/deep/er=old", "z/shop=old"]);
        let watcher = Background::spawn(&testbed, &format!("watch a zz --rev {next}"))?;
        watcher.wait_for("PUT\nz/shop\nold\nPUT\nb/deep/er\nold\nPUT\na/shop/1\nold")?;
    }
    Ok(())
}

#[test]
fn undo_reports_no_op_arguments_and_rejects_empty_ones() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.client.put("key", "value")?;
    testbed.run("del key")?;

    check_contains(&testbed.run("undo key typo --to 2 --dry-run")?, "no key changes for \"typo\"")?;

    let rejected = testbed.ctl("undo --prefix --to 2 -y key").arg("").output()?;
    check_contains(&String::from_utf8(rejected.stderr)?, "one of the keys is empty")
}
