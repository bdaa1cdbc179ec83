//! `Features`: what a release was able to write, and therefore which fixtures it has.

/// The features that some releases lack.
#[derive(Clone, Copy)]
pub(super) struct Features {
    pub(super) has_detcdctl: bool,
    pub(super) has_auth: bool,
    pub(super) has_hint_files: bool,
    pub(super) checkpoints_at_shutdown: bool,
    /// The `detcdctl` command that writes an archive, if there is one.
    pub(super) archive_command: Option<&'static str>,
    /// Whether its flight recordings name the other members.
    pub(super) records_member_list: bool,
    /// Whether the current build can run in a cluster with it.
    pub(super) is_supported_peer: bool,
}

impl Features {
    /// Returns the features of a version such as `0.4.0` or `1.0.0-rc.2`.
    pub(super) fn of(version: &str) -> Features {
        let mut numbers = version.split('.').map(|number| number.parse::<u32>().expect(version));
        let release = (numbers.next().unwrap(), numbers.next().expect(version));
        let archive_command = match release {
            (0, ..=3) => None,
            (0, _) => Some("backup --continuous"),
            _ => Some("archive run"),
        };

        Features {
            has_detcdctl: release >= (0, 2),
            has_auth: release >= (0, 2),
            has_hint_files: release >= (0, 2),
            checkpoints_at_shutdown: release >= (0, 4),
            archive_command,
            records_member_list: release >= (0, 5),
            is_supported_peer: release >= (1, 0) && version != "1.0.0-rc.1",
        }
    }
}
