//! What the probes measure.

use sim_machine::time::Nanos;
use sim_plan::options::Options;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The lengths of queues, each with its name. A sample and its limits list them in the same order.
pub type Gauges = Vec<(&'static str, u64)>;

/// The queues and tasks of one member.
#[derive(Clone, Debug, Default)]
pub struct Load {
    pub member: usize,
    pub queues: Gauges,
    /// The memory that admission control counts for clients.
    pub charged_bytes: usize,
    /// The number of tasks of its process.
    pub tasks: usize,
    /// What only a fault or unfinished work explains, such as a temporary file or an error in its
    /// status. Sampled only while waiting for the member to become idle.
    pub leftovers: Vec<String>,
}

/// The limits for every member of a run.
#[derive(Clone, Debug)]
pub struct LoadLimits {
    /// The limits while clients are active.
    pub busy: Gauges,
    pub busy_tasks: usize,
    /// The limits after the last request has returned.
    pub idle: Gauges,
    pub idle_tasks: usize,
}

impl Load {
    /// Describes a gauge that is above the idle level, if there is one.
    pub fn above_idle(&self, limits: &LoadLimits) -> Option<String> {
        if self.charged_bytes > 0 {
            return Some(format!("{} bytes for clients", self.charged_bytes));
        }
        self.above(&limits.idle, limits.idle_tasks).or_else(|| self.leftovers.first().cloned())
    }

    /// Describes the first gauge that is above its limit, if there is one.
    pub(crate) fn above(&self, limits: &Gauges, tasks_max: usize) -> Option<String> {
        for ((name, value), (_, limit)) in self.queues.iter().zip(limits) {
            if value > limit {
                return Some(format!("{value} {name} (limit {limit})"));
            }
        }

        if self.tasks > tasks_max {
            return Some(format!("{} tasks (limit {tasks_max})", self.tasks));
        }
        None
    }
}

/// A member whose uncheckpointed data exceeds the backpressure limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    pub member: usize,
    pub at: Nanos,
    /// The last entry of its newest checkpoint.
    pub checkpoint_index: u64,
    /// The last entry of its log.
    pub last_index: u64,
    pub unwritten_bytes: u64,
    pub unwritten_bytes_max: u64,
}

#[derive(Clone, Debug)]
pub struct File {
    pub path: PathBuf,
    pub bytes: Vec<u8>,
}

/// A value that is only in a data file.
#[derive(Clone, Copy, Debug)]
pub struct ColdValue {
    pub revision: i64,
    pub file: u64,
    pub is_file_open: bool,
}

/// The response to a request for a status page.
#[derive(Clone, Copy, Debug)]
pub struct StatusPage<'a> {
    pub member: usize,
    pub address: SocketAddr,
    pub path: &'static str,
    pub called_at: Nanos,
    /// The HTTP status, or `None` without a response.
    pub status: Option<u16>,
    pub body: &'a str,
    /// A text that the page contains on a healthy member.
    pub healthy_text: &'static str,
    /// No fault affects the member.
    pub must_be_healthy: bool,
}

/// What a member has logged across all its restarts.
#[derive(Clone, Debug)]
pub struct Logs<'a> {
    pub member: usize,
    pub options: &'a Options,
    pub log: &'a str,
    pub audit_log: &'a str,
    /// The member is healed and running, so its outputs work and its disk has space.
    pub is_healed: bool,
    /// Why the flight recording of such a member cannot be read.
    pub recording_error: Option<String>,
}
