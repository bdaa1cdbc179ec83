//! Emulates Bitnami's image and chart. Their scripts set environment variables, some to empty
//! values, and parse server and client output to decide whether to keep a data directory.

use super::deployment::{Deployment, FOUR, Pairs, THREE, WAIT, pairs};
use anyhow::{Context, Result, ensure};
use harness::{Run, retry};
use std::fs::{self, File};

const TOKEN: &str = "etcd-cluster-k8s";
/// The script keeps a restarted member's data if this message is logged.
const CONNECTED: &str = "established TCP streaming connection with remote peer";
/// The script wipes and re-adds the member if any of these is logged.
const OUTSIDE: [&str; 4] = [
    "the member has been permanently removed from the cluster",
    "ignored streaming request; ID mismatch",
    r#""error":"cluster ID mismatch""#,
    r#""level":"fatal""#,
];

pub(super) fn run(deployment: &mut Deployment) -> Result<()> {
    first_start(deployment)?;
    deployment.ctl_until_ok(&THREE, "put key first")?;

    deployment.stop(1)?;
    // Older images treat a data directory without `member/snap` as corrupt.
    ensure!(deployment.nodes[1].dir.join("member/snap").is_dir(), "there is no member/snap");
    let has_kept_data = restart(deployment, 1, &[0, 2])?;
    ensure!(has_kept_data, "member lost its data on restart");
    deployment.expect_cluster(&THREE, "first")?;

    join(deployment, 3, &THREE)?;
    deployment.expect_cluster(&FOUR, "first")?;

    // Older charts remove a member before its pod stops, and later read what the client printed.
    deployment.stop(3)?;
    let id = deployment.member_id(&THREE, 3)?.context("the fourth member is not listed")?;
    let removed = deployment.ctl_until_ok(&THREE, &format!("member remove {id}"))?;
    let words: Vec<&str> = removed.split_whitespace().collect();
    ensure!(matches!(words[..], ["Member", _, "removed", "from", "cluster", _]), "{removed}");
    let has_kept_data = restart(deployment, 3, &THREE)?;
    ensure!(!has_kept_data, "a removed member has kept its data");
    deployment.expect_cluster(&FOUR, "first")?;

    deployment.stop(3)?;
    fs::remove_dir_all(deployment.nodes[3].dir.join("member/wal"))?;
    let has_kept_data = restart(deployment, 3, &THREE)?;
    ensure!(!has_kept_data, "a member without a log has kept its ID");
    deployment.expect_cluster(&FOUR, "first")?;

    recover(deployment)?;

    // The fourth volume is left over from another installation.
    deployment.wipe(3)?;
    deployment.restore(&deployment.programs.utl, 3, &FOUR, "another")?;
    let has_kept_data = restart(deployment, 3, &THREE)?;
    ensure!(!has_kept_data, "a member of another cluster has kept its data");
    deployment.expect_cluster(&FOUR, "saved")
}

fn start(deployment: &mut Deployment, index: usize, more: Pairs) -> Result<()> {
    let port = deployment.nodes[index].client_port;
    let mut variables = pairs(&[
        ("ETCD_NAME", &deployment.nodes[index].name),
        ("ETCD_DATA_DIR", &deployment.nodes[index].dir.display().to_string()),
        ("ETCD_LISTEN_CLIENT_URLS", &deployment.client_url(index)),
        // The second URL stands in for the Kubernetes Service.
        (
            "ETCD_ADVERTISE_CLIENT_URLS",
            &format!("{},http://localhost:{port}", deployment.url(port)),
        ),
        ("ETCD_LISTEN_PEER_URLS", &deployment.peer_url(index)),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &deployment.peer_url(index)),
        ("ETCD_INITIAL_CLUSTER", &deployment.initial_cluster(&THREE)),
        ("ETCD_INITIAL_CLUSTER_TOKEN", TOKEN),
        ("ETCD_INITIAL_CLUSTER_STATE", ""),
        ("ETCD_LOG_LEVEL", "info"),
        ("ETCD_AUTO_TLS", "false"),
        ("ETCD_PEER_AUTO_TLS", "false"),
        ("ETCD_CLIENT_CERT_AUTH", "false"),
        ("ETCD_CERT_FILE", ""),
        ("ETCD_KEY_FILE", ""),
        ("ETCD_TRUSTED_CA_FILE", ""),
        ("ETCD_CONF_FILE", "/opt/bitnami/etcd/conf/etcd.yaml"),
        ("ETCD_ON_K8S", "yes"),
        // Not set by the chart; this only speeds up the test.
        ("ETCD_BCRYPT_COST", "4"),
    ]);

    if deployment.is_old {
        variables.extend(pairs(&[("ETCD_LOGGER", "zap")]));
    }
    variables.extend(more);
    deployment.start(index, &variables, &Pairs::new())
}

/// Enables authentication through the first member before its regular startup.
fn first_start(deployment: &mut Deployment) -> Result<()> {
    for index in THREE {
        start(deployment, index, Pairs::new())?;
    }
    deployment.ctl_until_ok(&[0], "member list")?;

    let password = deployment.dir.join("password");
    fs::write(&password, "secret\n")?;
    retry(WAIT, || {
        let mut add = deployment.ctl_command(&[0], "user add root --interactive=false");
        add.stdin(File::open(&password)?).try_run_ok()
    })?;
    deployment.ctl_until_ok(&[0], "user grant-role root root")?;
    deployment.ctl_until_ok(&[0], "auth enable")?;

    deployment.ctl_variables = pairs(&[("ETCDCTL_USER", "root:secret")]);
    if !deployment.is_old {
        let status = deployment.ctl_until_ok(&[1], "auth status")?;
        ensure!(status.contains("Authentication Status: true"), "{status}");
    }

    deployment.stop(0)?;
    start(deployment, 0, Pairs::new())?;
    deployment.ctl_until_ok(&THREE, "endpoint status --cluster")?;
    Ok(())
}

/// Starts a node with existing data in a healthy cluster. Returns whether the data was kept.
fn restart(deployment: &mut Deployment, index: usize, others: &[usize]) -> Result<bool> {
    let existing = pairs(&[("ETCD_INITIAL_CLUSTER_STATE", "existing")]);

    // The script first starts the server only to read its log.
    start(deployment, index, existing.clone())?;
    retry(WAIT, || {
        let log = deployment.log(index);
        ensure!(log.contains(CONNECTED) || is_outside(&log), "the script would hang");
        Ok(())
    })?;
    deployment.stop(index)?;

    if is_outside(&deployment.log(index)) {
        deployment.wipe(index)?;
        join(deployment, index, others)?;
        return Ok(false);
    }
    start(deployment, index, existing)?;
    Ok(true)
}

/// Whether the script would conclude from `log` that the node is not a cluster member.
fn is_outside(log: &str) -> bool {
    OUTSIDE.iter().any(|words| log.contains(words))
}

/// Joins an empty node to a running cluster.
fn join(deployment: &mut Deployment, index: usize, others: &[usize]) -> Result<()> {
    if let Some(id) = deployment.member_id(others, index)? {
        deployment.ctl_until_ok(others, &format!("member remove {id}"))?;
    }

    let variables = deployment.add(others, index, &[])?;
    ensure!(variables.len() == 4, "member add has printed {variables:?}");

    // The script stores these variables in the data directory.
    fs::create_dir(&deployment.nodes[index].dir)?;
    fs::write(deployment.nodes[index].dir.join("new_member_envs"), "")?;
    start(deployment, index, variables)
}

/// After a disaster, each node restores the last backup under the old token.
fn recover(deployment: &mut Deployment) -> Result<()> {
    deployment.save(0)?;
    deployment.kill(&FOUR);

    for index in THREE {
        deployment.wipe(index)?;
        deployment.restore(&deployment.programs.utl, index, &THREE, TOKEN)?;
        start(deployment, index, Pairs::new())?;
    }
    deployment.expect_cluster(&THREE, "saved")
}
