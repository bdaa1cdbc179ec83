//! The flags with which members change the membership by themselves.

use crate::flags::{Flags, Given};

/// Which changes of the members a server asks for by itself. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Automation {
    /// None.
    Off,
    /// `--auto-promote`: its promotion.
    Promote,
    /// `--auto-join`: its addition, and the removal of its former id.
    Join,
    /// `--statefulset`: the removal of members that were scaled away.
    StatefulSet,
}

impl Automation {
    pub(crate) fn read(flags: &Flags) -> Automation {
        if flags.statefulset {
            Automation::StatefulSet
        } else if flags.auto_join {
            Automation::Join
        } else if flags.auto_promote {
            Automation::Promote
        } else {
            Automation::Off
        }
    }

    /// The effective `--max-learners`. If members add themselves, there is no limit by default:
    /// otherwise one that dies as a learner would keep all others out.
    pub(crate) fn max_learners(flags: &Flags, given: &Given) -> Result<usize, String> {
        if Automation::read(flags) >= Automation::Join && !given.has("max-learners") {
            return Ok(usize::MAX);
        }
        let count = flags.max_learners;
        count
            .try_into()
            .map_err(|_| format!("--max-learners must not be negative (set to {count})"))
    }

    /// Refuses what contradicts it, for the member with this name and these peer URLs.
    pub(crate) fn check(
        self,
        (name, own): (&str, Vec<String>),
        (initial_cluster, token): (&[(String, Vec<String>)], &str),
        (wal_dir, force_new_cluster): (&str, bool),
    ) -> Result<(), String> {
        let is_own = |(listed, urls): &(String, Vec<String>)| {
            listed == name && urls.len() == own.len() && urls.iter().all(|url| own.contains(url))
        };
        if self >= Automation::Join && !initial_cluster.iter().any(is_own) {
            return Err(format!(
                "--auto-join needs {name} in --initial-cluster, with the URLs of \
                 --initial-advertise-peer-urls ({})",
                own.join(",")
            ));
        }
        if self == Automation::StatefulSet && !wal_dir.is_empty() {
            return Err("--statefulset needs the log in --data-dir: remove --wal-dir".to_string());
        }
        if self == Automation::Join && ["", "etcd-cluster"].contains(&token) {
            let text = "--auto-join needs an --initial-cluster-token that no other cluster has";
            return Err(text.to_string());
        }
        if self == Automation::StatefulSet && force_new_cluster {
            let text = "--force-new-cluster would apply to every pod at every start: run \
                        `detcdutl force-new-cluster` in one pod (docs/helm.md)";
            return Err(text.to_string());
        }
        Ok(())
    }
}
