//! Stopping, reconfiguring and restarting members, and destroying their data.

use crate::cluster::{Cluster, Member};
use crate::time::poll;
use detcd_env::ProcessSignal;
use sim_check::observation::Fact;
use sim_cluster::directories::{DATA_DIR, checkpoint_dir, wal_dir};
use sim_cluster::members::copies::{self, CopyKind};
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use std::path::Path;

/// The fsynced contents of a disk at one moment, like a volume snapshot.
pub struct DiskCopy(pub(crate) SimDisk);

/// # Processes
impl Cluster {
    /// Whether a member's process is running.
    #[track_caller]
    pub fn is_running(&self, member: Member) -> bool {
        self.check_member(member);
        self.sim.event_log().view().members[member].up
    }

    /// Sends SIGTERM to a member and waits for it to exit. [`restart`](Self::restart) and
    /// [`heal`](Self::heal) start it again.
    #[track_caller]
    pub fn stop(&self, member: Member) -> impl Future<Output = ()> {
        assert!(self.is_running(member), "m{member} is not running");
        let exit = self.wait_for_exit(member);
        async move {
            self.sim.signal(member, ProcessSignal::Terminate);
            exit.await;
            self.faults.restart_when_healed(member);
        }
    }

    /// Starts a member that is down. A running member is killed first.
    ///
    /// # Panics
    /// If a fault from [`inject`](Self::inject) keeps the member down. Also if it was wiped and no
    /// other member is running: it would found a new cluster, which the checkers cannot follow.
    #[track_caller]
    pub fn restart(&self, member: Member) {
        self.check_member(member);
        let is_wiped = self.sim.is_log_corrupt(member) && self.sim.disk(member).used_bytes() == 0;
        let is_alone = || !self.others(member).into_iter().any(|other| self.is_running(other));
        assert!(!(is_wiped && is_alone()), "m{member} would found a new cluster; use `restore`");

        self.faults.restart(member);
        assert!(!self.sim.is_held_down(member), "an injected fault still keeps m{member} down");
    }

    /// Waits until a member exits on its own, for example after its removal or on corrupt data,
    /// and returns the reason. Only [`restart`](Self::restart) starts it again.
    ///
    /// Without this call, an exit that no fault explains fails the scenario.
    #[track_caller]
    pub fn wait_for_exit(&self, member: Member) -> impl Future<Output = String> {
        self.check_member(member);
        let has_exited = self.sim.state(member).exit_reason.is_some();
        self.sim.state(member).is_exit_expected = !has_exited;

        // If the script cancels this wait, a later exit is unexpected again.
        let guard = ExpectedExit { cluster: self, member };
        poll("the member to exit", move || guard.reason())
    }

    /// Changes a server flag, which takes effect at the member's next start.
    ///
    /// # Panics
    /// If the flag is unsupported, or if it loosens the checkers' limits, as a longer election
    /// timeout does. Set such a flag with [`Scenario::member_flag`](crate::Scenario::member_flag).
    #[track_caller]
    pub fn set_flag(&self, member: Member, name: &str, value: impl ToString) {
        self.check_member(member);
        let mut options = self.sim.next_options(member);
        if let Err(error) = options.set_flag(name, &value.to_string()) {
            panic!("{error}");
        }

        let mut limits = self.sim.plan().options.clone();
        limits.relax_for(&options);
        assert!(
            limits == self.sim.plan().options,
            "the checkers must know this value of --{name} in advance: use `Scenario::member_flag`"
        );
        self.sim.set_options(member, options);
    }

    /// Crashes a member and deletes all its files. It stays down after [`heal`](Self::heal), so
    /// replace it, or [`restore`](Self::restore) the cluster. If you [`restart`](Self::restart)
    /// it, expect it to [exit](Self::wait_for_exit) with an error.
    #[track_caller]
    pub fn wipe_disk(&self, member: Member) {
        self.lose_data(member, "wiped");
        self.sim.disk(member).roll_back_to(&SimDisk::new(0, "empty", DiskFaults::none()));
    }

    /// Like [`wipe_disk`](Self::wipe_disk), but keeps the files and overwrites the beginning of
    /// each with zeros. For repairable corruption, [`inject`](Self::inject) a fault such as
    /// `Fault::BitRot`.
    #[track_caller]
    pub fn corrupt_disk(&self, member: Member) {
        self.lose_data(member, "corrupted");
        let disk = self.sim.disk(member);
        let member_dir = Path::new(DATA_DIR).join("member");
        for dir in [wal_dir(&disk.durable_image()), checkpoint_dir(), member_dir] {
            for path in disk.durable_names(&dir) {
                disk.zero(&path, 0, 512);
            }
        }
    }

    /// Copies a member's disk for [`roll_back_disk`](Self::roll_back_disk).
    #[track_caller]
    pub fn copy_disk(&self, member: Member) -> DiskCopy {
        self.check_member(member);
        DiskCopy(self.sim.disk(member).durable_image())
    }

    /// Like [`wipe_disk`](Self::wipe_disk), but reverts the disk to an earlier copy.
    #[track_caller]
    pub fn roll_back_disk(&self, member: Member, copy: &DiskCopy) {
        self.lose_data(member, "rolled back");
        self.sim.disk(member).roll_back_to(&copy.0);
    }

    /// Runs a second process on a copy of a member's disk, with its own address and
    /// `--initial-cluster`. Returns its error message once it exits.
    ///
    /// The checkers do not observe the clone, but do observe its effects on the cluster.
    #[track_caller]
    pub fn run_clone(&self, member: Member, copy: &DiskCopy) -> impl Future<Output = String> {
        self.check_member(member);
        async move {
            let image = copy.0.durable_image();
            copies::run(&self.sim, member, &image, CopyKind::Clone).await
        }
    }

    /// Like [`run_clone`](Self::run_clone), but the clone advertises the member's peer URL, which
    /// does not lead to it.
    pub async fn run_clone_with_same_flags(&self, member: Member, copy: &DiskCopy) -> String {
        let image = copy.0.durable_image();
        copies::run(&self.sim, member, &image, CopyKind::CloneWithSameFlags).await
    }

    /// Restarts a member at a new peer address, without `member update`. With `updates_flags` it
    /// advertises the new address, and otherwise the old one.
    #[track_caller]
    pub fn move_member(&self, member: Member, updates_flags: bool) {
        self.check_member(member);
        self.sim.state(member).advertises_move = updates_flags;
        self.sim.move_member(member);
    }

    /// Like [`run_clone`](Self::run_clone), but at the address that the member has
    /// [left](Self::move_member), and with its original flags. The process modifies `copy`.
    pub async fn run_old_directory(&self, member: Member, copy: &DiskCopy) -> String {
        self.run_copy(member, copy, CopyKind::OldDirectory).await
    }

    /// Runs any kind of second process of a member on `copy`, which it modifies.
    #[doc(hidden)]
    pub async fn run_copy(&self, member: Member, copy: &DiskCopy, kind: CopyKind) -> String {
        copies::run(&self.sim, member, &copy.0, kind).await
    }

    /// Makes a member reuse its last `count` request IDs, as it does after its VM is reverted to a
    /// snapshot that includes memory.
    ///
    /// # Panics
    /// If the member is down or has a pending write.
    #[track_caller]
    pub fn repeat_request_ids(&self, member: Member, count: u64) {
        self.check_member(member);
        let server = self.sim.server(member).expect("the member should be running");
        server.internals.pending.lock().rewind_ids(count);
        self.sim.event_log().line(format_args!("m{member} repeats {count} request IDs"));
    }

    /// Takes a member down, and tells the checkers not to count on its disk.
    #[track_caller]
    pub(crate) fn lose_data(&self, member: Member, description: &str) {
        self.crash(member);
        self.sim.mark_log_corrupt(member);

        let event_log = self.sim.event_log();
        event_log.line(format_args!("m{member} disk is {description}"));
        event_log.fact(member, Fact::Damaged);
        event_log.set_retired(member, true);
    }
}

/// Tells the supervisor, for as long as it exists, to leave a member down once it exits.
struct ExpectedExit<'a> {
    cluster: &'a Cluster,
    member: Member,
}

impl ExpectedExit<'_> {
    fn reason(&self) -> Option<String> {
        self.cluster.sim.state(self.member).exit_reason.clone()
    }
}

impl Drop for ExpectedExit<'_> {
    fn drop(&mut self) {
        self.cluster.sim.state(self.member).is_exit_expected = false;
    }
}
