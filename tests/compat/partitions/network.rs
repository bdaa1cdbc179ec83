//! Builds a network for the members and clients of one test: a network namespace for each member, a
//! bridge between them, and packet filters that drop packets in one direction.

use harness::Run;
use std::io;
use std::net::Ipv4Addr;
use std::process::Command;

/// The highest number of members.
pub(crate) const MEMBERS_MAX: usize = 5;
/// The clients' number, after those of the members. They are in the namespace of the bridge.
pub(crate) const CLIENTS: usize = MEMBERS_MAX;

/// The environment variable that names the directory for test data.
const SCRATCH: &str = "DETCD_TEST_DIR";

/// A cut link from the first member to the second: the second loses all packets from the first.
pub(crate) type Cut = (usize, usize);

/// The command that starts this binary in a new network namespace and a new mount namespace.
///
/// Everything that `build` creates exists only there. The kernel removes it when the last process
/// in the namespaces ends, for whatever reason.
pub(crate) fn in_namespaces() -> Result<Command, String> {
    let unshare = |word: &str| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--net", word]);
        command
    };
    let tried = unshare("true").output();
    if !tried.as_ref().is_ok_and(|output| output.status.success()) {
        let why = tried.map(|output| String::from_utf8_lossy(&output.stderr).into_owned());
        return Err(format!(
            "This test makes network namespaces, which needs root. Run it as root, or under \
             `unshare --map-root-user`. {}",
            why.unwrap_or_else(|error| error.to_string())
        ));
    }
    let binary = std::env::current_exe().expect("a program knows its own path");
    let binary = binary.to_str().expect("the path is text");
    let mut command = unshare(binary);
    if std::env::var_os(SCRATCH).is_none() {
        // The data directories then also disappear with the namespaces.
        command.env(SCRATCH, "/run");
    }
    Ok(command)
}

/// Creates the namespaces and links inside of the namespaces from `in_namespaces`.
pub(crate) fn build() -> Result<(), String> {
    // `ip netns` keeps the names of namespaces in /run. Mount a new one, so that the system's own
    // /run does not change.
    run("mount -t tmpfs tmpfs /run", &[])?;
    run("ip link set lo up", &[])?;
    run("ip link add bridge type bridge", &[])?;
    run(&format!("ip addr add {}/24 dev bridge", address(CLIENTS)), &[])?;
    run("ip link set bridge up", &[])?;
    run("tc qdisc add dev bridge clsact", &[])?;
    for member in 0..MEMBERS_MAX {
        run(&format!("ip netns add m{member}"), &[])?;
        run(&format!("ip link add port{member} type veth peer eth0 netns m{member}"), &[])?;
        run(&format!("ip link set port{member} master bridge up"), &[])?;
        run(&format!("ip -n m{member} addr add {}/24 dev eth0", address(member)), &[])?;
        run(&format!("ip -n m{member} link set lo up"), &[])?;
        run(&format!("ip -n m{member} link set eth0 up"), &[])?;
        run(&format!("tc -n m{member} qdisc add dev eth0 clsact"), &[])?;
    }
    Ok(())
}

/// The address of a member or of the clients.
pub(crate) fn address(position: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, position as u8 + 1)
}

/// The command that starts a program in a member's namespace. The program ends together with the
/// thread that started it.
pub(crate) fn launcher(member: usize) -> Vec<String> {
    let command = format!("nsenter --net=/run/netns/m{member} setpriv --pdeathsig KILL");
    command.split(' ').map(str::to_string).collect()
}

/// Cuts these links, and heals all others.
pub(crate) fn cut(cuts: &[Cut]) -> Result<(), String> {
    for receiver in 0..=CLIENTS {
        let lost = cuts.iter().filter(|(_, to)| *to == receiver);
        let lost: Vec<u32> = lost.map(|(from, _)| address(*from).into()).collect();
        set_filter(receiver, &filter(&lost)).map_err(crate::text)?;
    }
    Ok(())
}

/// One of the two ports of a TCP packet.
pub(crate) enum Port {
    Source(u16),
    Destination(u16),
}

/// Makes a member lose all incoming packets with this port, until the next `cut`.
pub(crate) fn block(member: usize, port: Port) -> io::Result<()> {
    // The ports come after 14 bytes of the Ethernet header and 20 of the IP header.
    let (offset, number) = match port {
        Port::Source(number) => (34, number),
        Port::Destination(number) => (36, number),
    };

    // Load two bytes, compare them, and keep or drop the packet, in the format of `filter`.
    set_filter(member, &format!("4,40 0 0 {offset},21 1 0 {number},6 0 0 0,6 0 0 2"))
}

fn set_filter(receiver: usize, bytecode: &str) -> io::Result<()> {
    let device = match receiver {
        CLIENTS => "tc filter replace dev bridge".to_string(),
        member => format!("tc -n m{member} filter replace dev eth0"),
    };
    let command = format!("{device} ingress protocol ip pref 1 handle 1 bpf direct-action");
    run(&command, &["bytecode", bytecode]).map_err(io::Error::other)
}

/// A packet filter that drops packets from these addresses, in tc's format: the number of
/// instructions, and then each one as `code jump-if-true jump-if-false operand`.
fn filter(lost: &[u32]) -> String {
    // The sender's address comes after 14 bytes of the Ethernet header and 12 of the IP header.
    let mut binary = vec!["32 0 0 26".to_string()];
    for (i, address) in lost.iter().enumerate() {
        binary.push(format!("21 {} 0 {address}", lost.len() - i));
    }
    // The results TC_ACT_OK, and TC_ACT_SHOT, to which the comparisons jump.
    binary.extend(["6 0 0 0".to_string(), "6 0 0 2".to_string()]);
    format!("{},{}", binary.len(), binary.join(","))
}

/// Runs the words of this line as a command, with more arguments that may contain spaces.
pub(crate) fn run(line: &str, more: &[&str]) -> Result<(), String> {
    let mut words = line.split(' ');
    let binary = words.next().expect("a line has a word");
    Command::new(binary).args(words).args(more).try_run_ok().map_err(|error| error.to_string())?;
    Ok(())
}
