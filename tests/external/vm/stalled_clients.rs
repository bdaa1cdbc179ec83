//! Tests that a member stays within a cgroups v2 memory limit when its clients stop reading. Unlike
//! in v1, the limit includes socket buffers.

use super::debian::Debian;
use super::guest::Guest;
use anyhow::{Result, ensure};

const LIMIT_MIB: u64 = 256;
const CGROUP: &str = "/sys/fs/cgroup/system.slice/detcd.service";

/// Opens `$COUNT` watches of the key `k` in JSON. A process that never reads then keeps them open.
const STALL_WATCHERS: &str = r#"
body='{"create_request":{"key":"aw=="}}'
for _ in $(seq $COUNT); do
  exec {socket}<>/dev/tcp/127.0.0.1/2379
  printf 'POST /v3/watch HTTP/1.1\r\nhost: localhost\r\ncontent-length: %s\r\n\r\n%s' \
    ${#body} "$body" >&$socket
  read -r -N 12 status <&$socket
  test "$status" = 'HTTP/1.1 200'
done
sleep infinity >/dev/null 2>&1 &
echo $! > stalled.pid"#;

/// Sends 1.3 MB of JSON to each watcher.
const PUT_EVENTS: &str = r#"
value=$(head -c 20000 /dev/zero | tr '\0' v)
for _ in $(seq 50); do
  detcdctl put k $value --command-timeout=60s --dial-timeout=60s >/dev/null
done"#;

pub(crate) fn run() -> Result<()> {
    let debian = Debian::boot()?;
    let guest = &debian.guest;

    // BBR produces the largest socket buffers.
    guest.run("echo bbr > /proc/sys/net/ipv4/tcp_congestion_control")?;
    // The default scales with the guest's small memory and would mask the problem.
    guest.run("echo 1000000 1000000 1000000 > /proc/sys/net/ipv4/tcp_mem")?;
    guest.run("apt install -y ./new.deb; systemctl start detcd")?;
    guest.run(&format!("systemctl set-property detcd MemoryMax={LIMIT_MIB}M"))?;

    // The full buffers of 400 watchers fit into the limit. Those of 2,000 do not.
    let kept = check_memory_limit(guest, 400)?;
    ensure!(kept == 400, "only {kept} of 400 watchers are left");
    check_memory_limit(guest, 2000)?;
    Ok(())
}

/// Restarts the member, stalls `count` watchers, and returns how many were not evicted.
fn check_memory_limit(guest: &Guest, count: usize) -> Result<usize> {
    guest.run("systemctl restart detcd")?;
    let show_pid = "systemctl show -P MainPID detcd";
    let pid = guest.run(show_pid)?;

    guest.run(&format!("COUNT={count}\n{STALL_WATCHERS}"))?;
    guest.run(PUT_EVENTS)?;
    guest.expect(show_pid, &pid)?;

    let peak_mib = mib(guest, &format!("cat {CGROUP}/memory.peak"))?;
    let sockets_mib = mib(guest, &format!("sed -n 's/^sock //p' {CGROUP}/memory.stat"))?;
    // Count established sockets on port 2379 with a nonempty send queue.
    let kept = guest.run("grep -Pc ':094B \\S+ 01 (?!0{8})' /proc/net/tcp")?.parse()?;
    println!(
        "{count} stalled watchers: {kept} are left, a peak of {peak_mib} MiB, \
         {sockets_mib} MiB in sockets"
    );
    ensure!(peak_mib < LIMIT_MIB, "the member has reached its limit");

    guest.run("kill $(cat stalled.pid)")?;
    Ok(kept)
}

/// Runs a script that prints a number of bytes.
fn mib(guest: &Guest, script: &str) -> Result<u64> {
    Ok(guest.run(script)?.parse::<u64>()? >> 20)
}
