//! Tests the Debian package under systemd by following the manual.

use super::debian::Debian;
use super::guest::Guest;
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::Path;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const ARCHIVE: &str = "/var/lib/detcd-archive";
const READ: &str = "detcdctl get account --print-value-only";
/// Prints whether the member is running, and whether it starts at boot.
const STATE: &str = "echo $(systemctl is-active detcd) $(systemctl is-enabled detcd)";
/// The runbook variables for the package's default configuration.
const MEMBER: &str =
    "NAME=default PEER_URL=http://localhost:2380 ALL=default=http://localhost:2380";

/// Installs the package, uses its three units, reboots, restores, and removes the package.
pub(crate) fn from_install_to_purge() -> Result<()> {
    let debian = Debian::boot()?;
    let guest = &debian.guest;

    // A member that started before it was configured would stay in a cluster of its own.
    guest.run("apt install -y ./new.deb; test ! -e /var/lib/detcd/default.etcd")?;
    guest.expect(STATE, "inactive disabled")?;
    guest.run("echo 'audit-log: /var/log/detcd/audit.log' >> /etc/detcd/detcd.yaml")?;
    guest.run(quote("operations/install.md", "systemctl enable --now detcd")?)?;
    guest.expect("systemctl is-active detcd", "active")?;
    guest.expect("cd /usr/lib/systemd/system; systemd-analyze verify ./detcd*", "")?;
    guest.run("detcdctl put account 100; detcdctl doctor")?;
    guest.run("detcdctl role add auditor")?;
    guest.wait_for("grep RoleAdd /var/log/detcd/audit.log")?;
    enable_backups(guest)?;

    restarts_after_a_crash(guest)?;
    keeps_all_through_a_reboot(guest)?;
    restores_from_the_archive(guest)?;
    backs_up_by_the_timer(guest)?;

    // This step prepares a machine to join a three-member cluster.
    let move_aside = "detcdutl set-aside move --data-dir /var/lib/detcd/default.etcd";
    guest.run("systemctl stop detcd")?;
    guest.run(quote("operations/install.md", move_aside)?)?;
    guest.run(quote("operations/install.md", "systemctl enable --now --no-block detcd")?)?;
    guest.wait_for("systemctl is-active detcd")?;
    guest.expect(READ, "")?;

    guest.run("apt purge -y detcd")?;
    guest.run("test ! -e /usr/bin/detcd; test ! -e /etc/detcd/detcd.yaml")?;
    guest.expect("systemctl list-units --no-legend --state=active 'detcd*'", "")?;
    guest.run(&format!(
        "ls /var/lib/detcd/default.etcd/member/* /var/lib/detcd/backups/* {ARCHIVE}/*"
    ))?;
    Ok(())
}

/// Upgrades from the previous release with both kinds of backup enabled, then downgrades.
pub(crate) fn upgrade_and_back() -> Result<()> {
    let debian = Debian::boot()?;
    let guest = &debian.guest;

    guest.run("apt install -y ./old.deb; systemctl enable --now detcd")?;
    guest.run("detcdctl put account 100 --command-timeout=60s --dial-timeout=60s")?;
    // With a locally edited config, dpkg prompts during the upgrade if the packaged one changed.
    guest.run("echo 'quota-backend-bytes: 1000000000' >> /etc/detcd/detcd.yaml")?;
    enable_backups(guest)?;

    // Without the `+`, 1.0.0 would also match its release candidates.
    let new_prefix = format!("{VERSION}+");
    let old_version = running_version(guest)?;
    ensure!(!old_version.starts_with(&new_prefix), "the last release is {old_version} too");

    guest.run("apt install -y ./new.deb; detcdctl endpoint health")?;
    guest.expect(STATE, "active enabled")?;
    let new_version = running_version(guest)?;
    ensure!(new_version.starts_with(&new_prefix), "running {new_version} after the upgrade");
    let archiver = guest.run("readlink /proc/$(systemctl show -P MainPID detcd-archive)/exe")?;
    ensure!(archiver == "/usr/bin/detcdctl", "the archiver was not restarted: it runs {archiver}");
    guest.run("grep ^quota-backend-bytes /etc/detcd/detcd.yaml")?;
    guest.expect(READ, "100")?;
    put_and_archive(guest, "200")?;
    guest.expect("systemctl is-active detcd-backup.timer", "active")?;
    guest.run("systemctl start detcd-backup; detcdutl snapshot status /var/lib/detcd/backups/*")?;

    guest.run("apt install -y --allow-downgrades ./old.deb")?;
    let version = running_version(guest)?;
    ensure!(version == old_version, "running {version} after the downgrade");
    guest.expect(&format!("{READ} --command-timeout=60s --dial-timeout=60s"), "200")
}

/// Puts the WAL outside the state directory, which `ProtectSystem=strict` denies by default.
pub(crate) fn separate_wal_dir() -> Result<()> {
    let debian = Debian::boot()?;
    let guest = &debian.guest;

    guest.run(
        "apt install -y ./new.deb
        install -d -o detcd -g detcd -m 700 /srv/wal
        echo 'wal-dir: /srv/wal' >> /etc/detcd/detcd.yaml
        systemctl start --no-block detcd",
    )?;
    guest.wait_for("journalctl -u detcd -o cat | grep -i 'read-only file system'")?;

    guest.run(
        "systemctl stop detcd
        mkdir /etc/systemd/system/detcd.service.d; cd $_
        printf '[Service]\\nReadWritePaths=/srv/wal\\n' > override.conf
        systemctl daemon-reload; systemctl reset-failed; systemctl start detcd",
    )?;
    guest.run("detcdctl put account 100; grep -r account /srv/wal; systemctl restart detcd")?;
    guest.expect(READ, "100")
}

/// Checks that `commands` appear in a manual page and returns them.
fn quote<'a>(page: &str, commands: &'a str) -> Result<&'a str> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(page))?;
    ensure!(text.contains(commands), "{page} no longer has\n{commands}");
    Ok(commands)
}

fn enable_backups(guest: &Guest) -> Result<()> {
    guest.run(quote("operations/backups.md", "systemctl enable --now detcd-backup.timer")?)?;
    guest.run(quote("reference/archive.md", "systemctl enable --now detcd-archive")?)?;
    wait_until_archived(guest, "100")
}

fn put_and_archive(guest: &Guest, value: &str) -> Result<()> {
    guest.run(&format!("detcdctl put account {value}"))?;
    wait_until_archived(guest, value)
}

fn wait_until_archived(guest: &Guest, value: &str) -> Result<()> {
    let read = format!("detcdctl archive get {ARCHIVE} account --at latest --print-value-only");
    guest.wait_for(&format!("{read} | grep -x {value}"))?;
    Ok(())
}

/// The version of the member's process, such as `0.4.0+1a2b3c4d`.
fn running_version(guest: &Guest) -> Result<String> {
    let printed = guest.run("/proc/$(systemctl show -P MainPID detcd)/exe --version")?;
    let version = printed.split_whitespace().find(|word| word.contains('+'));
    Ok(version.with_context(|| format!("there is no version in {printed}"))?.to_string())
}

fn restarts_after_a_crash(guest: &Guest) -> Result<()> {
    for unit in ["detcd", "detcd-archive"] {
        guest.run(&format!("systemctl kill --signal=KILL {unit}"))?;
        guest.wait_for(&format!("systemctl show -P NRestarts {unit} | grep -x 1"))?;
        guest.wait_for(&format!("systemctl is-active {unit}"))?;
    }
    guest.expect(READ, "100")?;
    put_and_archive(guest, "200")
}

fn keeps_all_through_a_reboot(guest: &Guest) -> Result<()> {
    let boot_id = guest.run("cat /proc/sys/kernel/random/boot_id")?;
    guest.run("detcdctl put account 300")?;
    // The shell may be killed before it reports a status.
    drop(guest.run("systemctl reboot"));
    guest.wait_for(&format!("grep -v {boot_id} /proc/sys/kernel/random/boot_id"))?;

    let units = ["detcd", "detcd-archive", "detcd-backup.timer"];
    for unit in units {
        guest.wait_for(&format!("systemctl is-active {unit}"))?;
    }
    guest.expect(READ, "300")?;
    put_and_archive(guest, "400")?;

    // Both units must have stopped cleanly at shutdown.
    let stops = "journalctl -b -1 -u detcd -u detcd-archive -o cat _PID=1 | tail -n 8";
    let stops = guest.run(stops)?;
    ensure!(stops.matches("Deactivated successfully").count() == 2, "the shutdown:\n{stops}");
    guest.run(&format!("detcdctl archive verify {ARCHIVE}"))?;
    Ok(())
}

fn restores_from_the_archive(guest: &Guest) -> Result<()> {
    let page = "runbooks/data-loss.md";
    guest.run(quote(page, "systemctl stop detcd-archive")?)?;
    guest.run("detcdctl put account lost; systemctl stop detcd")?;

    let snapshot = r#"detcdctl archive restore $ARCHIVE restored.db --at "$MOMENT""#;
    guest.run(&format!("ARCHIVE={ARCHIVE} MOMENT=latest\n{}", quote(page, snapshot)?))?;
    restore(guest, "restored.db")?;
    guest.expect(READ, "400")?;

    // The archiver rejects the restored cluster, and systemd does not restart it.
    guest.run("systemctl start detcd-archive")?;
    guest.wait_for("systemctl is-failed detcd-archive")?;
    guest.expect("systemctl show -P ExecMainStatus detcd-archive", "6")?;

    guest.run("echo ARCHIVE_FLAGS=--allow-new-cluster > /etc/detcd/archive.env")?;
    guest.run(quote(page, "systemctl start detcd-archive")?)?;
    put_and_archive(guest, "500")
}

fn backs_up_by_the_timer(guest: &Guest) -> Result<()> {
    // systemd counts an overdue timer's random delay from boot, so a clock jump cannot skip it.
    guest.run(
        "mkdir /etc/systemd/system/detcd-backup.timer.d; cd $_
        printf '[Timer]\\nRandomizedDelaySec=0\\n' > no-delay.conf
        systemctl daemon-reload",
    )?;

    guest.run("date --set '+7 hours'")?;
    guest.wait_for("journalctl -u detcd-backup -o cat | grep -w checked")?;

    guest.run("detcdctl put account lost; systemctl stop detcd")?;
    restore(guest, "/var/lib/detcd/backups")?;
    guest.expect(READ, "500")
}

/// Restores the stopped member, and waits until it serves.
fn restore(guest: &Guest, backup: &str) -> Result<()> {
    const COMMANDS: &str = r"detcdutl set-aside move --data-dir /var/lib/detcd/default.etcd
detcdutl snapshot restore $BACKUP --data-dir /var/lib/detcd/default.etcd \
  --name $NAME --initial-advertise-peer-urls $PEER_URL --initial-cluster $ALL
chown -R detcd: /var/lib/detcd/default.etcd";

    let page = "runbooks/disaster.md";
    guest.run(&format!("{MEMBER} BACKUP={backup}\n{}", quote(page, COMMANDS)?))?;
    guest.run(quote(page, "systemctl start --no-block detcd")?)?;
    guest.wait_for("systemctl is-active detcd")?;
    Ok(())
}
