//! Runs real clients against simulated clusters, with `detcd-sim serve` and `detcd-sim exec`.

pub(crate) mod no_leader;

use crate::support::settings::tool;
use anyhow::{Result, ensure};
use harness::{Run, scratch_dir};
use std::process::Command;
use std::{env, fs};

/// Runs a shell script under `exec` without faults. Every response must have been checked.
fn exec_script(script: &str) -> Result<()> {
    let dir = scratch_dir("exec")?;
    let script = format!("cd '{}'; {script}", env::current_dir()?.display());
    let mut exec = Command::new(tool("DETCD_SIM")?);
    exec.current_dir(&dir).args(["exec", "--seed=0", "--no-faults", "--", "sh", "-ec", &script]);

    let output = exec.try_run()?;
    let saved = if output.status.success() { "target/exec/passed" } else { "target/exec" };
    println!("{}{}", output.combined(), fs::read_to_string(dir.join(saved).join("seed-0.log"))?);
    ensure!(output.status.success(), "the seed failed");
    // The notes would also say so if the replay for the timeline differed.
    ensure!(!output.stdout.contains("not checked") && !output.stdout.contains("differs"));
    Ok(fs::remove_dir_all(dir)?)
}

/// python-etcd3 over gRPC, and etcd3gw and Patroni over JSON.
pub(crate) fn python() -> Result<()> {
    exec_script(
        "for part in kv lease watch lock gateway patroni; do
           $DETCD_PYTHON -B tests/external/python/client.py $part $ETCDCTL_ENDPOINTS
         done",
    )
}

/// grpc-java with both of its transports.
pub(crate) fn java() -> Result<()> {
    for transport in ["okhttp", "netty"] {
        exec_script(&format!(
            "java -cp \"$DETCD_JARS/*\" tests/external/java/Client.java {transport} \
             ${{ETCDCTL_ENDPOINTS##*//}}"
        ))?;
    }
    Ok(())
}

/// Random faults expose the bug in `examples/go-lock`, and raise no false alarm after its fix.
pub(crate) fn go_lock() -> Result<()> {
    let dir = scratch_dir("go-lock")?;
    let test = dir.join("counter.test");
    Command::new("go")
        .args(["test", "-C", "examples/go-lock", "-c", "-o"])
        .arg(&test)
        .try_run_ok()?;

    let sweep = |name: &str| -> Result<_> {
        let mut exec = Command::new(tool("DETCD_SIM")?);
        exec.current_dir(&dir).args(["exec", "--seeds=20", "--jobs=10", "--instances=2", "--"]);
        let output = exec.arg(&test).args(["-test.run", name]).try_run()?;
        println!("{}", output.combined());
        Ok(output)
    };
    ensure!(sweep("Fixed")?.status.success(), "the fixed version failed");

    let buggy = sweep("Buggy")?.stdout;
    let logs = buggy.lines().filter_map(|line| line.trim().strip_prefix("output: "));
    let logs = Vec::from_iter(logs.map(|log| dir.join(log)));
    ensure!(!logs.is_empty(), "the buggy version passed");
    for log in logs {
        ensure!(fs::read_to_string(&log)?.contains("was given to both"), "{}", log.display());

        let mut replay = Command::new(tool("DETCD_SIM")?);
        let replay = replay.current_dir(&dir).arg("replay").arg(log.with_extension("tape"));
        let output = replay.try_run()?;
        ensure!(output.stdout.contains("The replay is identical"), "{output}");
    }
    Ok(fs::remove_dir_all(dir)?)
}
