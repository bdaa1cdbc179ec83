//! The signals that end `serve` and `exec`.

/// Whether this process was started under `nohup`.
#[expect(unsafe_code, reason = "there is no safe way to query a signal's action")]
pub(crate) fn is_hangup_ignored() -> bool {
    // SAFETY: all zeros are a valid `sigaction`, and the call only writes to it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action);
        action.sa_sigaction == libc::SIG_IGN
    }
}
