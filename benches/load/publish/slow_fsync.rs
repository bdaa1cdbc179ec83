//! Emulates a cloud disk by delaying the members' fsyncs with a seccomp filter.
//!
//! `LD_PRELOAD` would not affect etcd, because Go bypasses libc, and strace slows etcd down more
//! than detcd. See `seccomp_unotify(2)`, which requires Linux 5.8 for the features used here.

#![expect(unsafe_code, reason = "installs a seccomp filter")]

use harness::Cluster;
use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{io, mem, thread};

/// Starts `count` members whose `fsync` and `fdatasync` calls each take an additional `delay`.
pub(super) fn start(binary: &Path, count: usize, delay: Duration) -> io::Result<Cluster> {
    // A filter applies to the calling thread and its children and cannot be removed, so install it
    // on a temporary thread. The listener's thread must not inherit it, or it would never exit.
    let (sender, listeners) = mpsc::channel();
    thread::Builder::new()
        .spawn(move || listeners.recv().map(|listener| delay_calls(&listener, delay)))?;

    thread::scope(|scope| {
        let starter = scope.spawn(|| {
            sender.send(install_filter()?).expect("listener thread should be waiting");
            Cluster::start(binary, count, &[])
        });
        starter.join().expect("starting a cluster should not panic")
    })
}

/// Makes fsyncs block until they are resumed through the returned listener.
fn install_filter() -> io::Result<OwnedFd> {
    // `k` is the operand, and `jt` is the number of instructions to skip if a comparison is true.
    let instruction = |code: u32, k, jt| libc::sock_filter { code: code as u16, k, jt, jf: 0 };
    let mut filter = [
        // Load the system call number, and jump to the last instruction if it matches.
        instruction(BPF_LD | BPF_W | BPF_ABS, 0, 0),
        instruction(BPF_JMP | BPF_JEQ, libc::SYS_fsync as u32, 2),
        instruction(BPF_JMP | BPF_JEQ, libc::SYS_fdatasync as u32, 1),
        instruction(BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        instruction(BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;

    // SAFETY: `program` and `filter` outlive the call, and nothing else owns the new descriptor.
    unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_u64, 0_u64, 0_u64, 0_u64);
        match libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            flags,
            &raw const program,
        ) {
            -1 => Err(io::Error::last_os_error()),
            listener => Ok(OwnedFd::from_raw_fd(listener as i32)),
        }
    }
}

/// Resumes each blocked call after `delay`, until all members have exited. Delays overlap, as
/// they would on separate disks.
fn delay_calls(listener: &OwnedFd, delay: Duration) {
    let (sender, blocked) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || {
            while let Some(id) = next_call(listener) {
                sender.send((id, Instant::now())).expect("receiver should outlive the sender");
            }
        });

        for (id, blocked_at) in blocked {
            thread::sleep(delay.saturating_sub(blocked_at.elapsed()));
            resume(listener, id);
        }
    });
}

/// Waits for a blocked call and returns its ID, or `None` once no process uses the filter.
fn next_call(listener: &OwnedFd) -> Option<u64> {
    let fd = listener.as_raw_fd();
    loop {
        let mut poll = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
        // SAFETY: the pointer refers to exactly one valid `pollfd`.
        unsafe { libc::poll(&raw mut poll, 1, -1) };
        if poll.revents & libc::POLLHUP != 0 {
            return None;
        }

        // SAFETY: the struct contains only integers, and is the type that this ioctl writes.
        unsafe {
            let mut call: libc::seccomp_notif = mem::zeroed();
            if libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) == 0 {
                return Some(call.id);
            }
        }
    }
}

/// Lets a blocked call proceed. Has no effect if its process has since been killed.
fn resume(listener: &OwnedFd, id: u64) {
    let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
    let response = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };

    // SAFETY: `response` is the type that this ioctl reads.
    unsafe {
        libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw const response)
    };
}
