//! Flags for automatic membership changes.

use crate::flags::{ExplicitFlags, Flags};
use crate::url;

/// The membership changes that a server requests automatically. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Automation {
    /// The server requests no membership change.
    Off,
    /// `--auto-promote`: a learner requests its own promotion to a voter.
    Promote,
    /// `--auto-join`: a server without data adds itself to the cluster, and removes its former ID.
    Join,
    /// `--statefulset`: members are removed when the StatefulSet is scaled down.
    StatefulSet,
}

/// An invalid combination of membership flags.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AutomationError {
    #[error("--max-learners must not be negative (set to {0})")]
    NegativeMaxLearners(i64),
    #[error(
        "--auto-join needs {name} in --initial-cluster, with the URLs of \
         --initial-advertise-peer-urls ({urls})"
    )]
    NotListed { name: String, urls: String },
    #[error("--statefulset requires the WAL to be in --data-dir: remove --wal-dir")]
    SeparateWalDir,
    #[error("--auto-join requires an --initial-cluster-token that is unique to this cluster")]
    DefaultToken,
    #[error(
        "--force-new-cluster would apply to every pod at every start: run `detcdutl \
         force-new-cluster` in one pod (docs/operations/helm.md)"
    )]
    Forced,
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

    /// The effective `--max-learners`. With auto-join there is no limit by default, because a
    /// member that died as a learner would otherwise block all others from joining.
    pub(crate) fn max_learners(
        flags: &Flags,
        given: &ExplicitFlags,
    ) -> Result<usize, AutomationError> {
        if Automation::read(flags) >= Automation::Join && !given.has("max-learners") {
            return Ok(usize::MAX);
        }
        let count = flags.max_learners;
        count.try_into().map_err(|_| AutomationError::NegativeMaxLearners(count))
    }

    /// Rejects flags that conflict with this automation level.
    pub(crate) fn check(
        self,
        flags: &Flags,
        initial_cluster: &[(String, Vec<String>)],
    ) -> Result<(), AutomationError> {
        let own = url::texts(&flags.initial_advertise_peer_urls);
        let is_listed = initial_cluster.iter().any(|(name, urls)| {
            *name == flags.name
                && urls.len() == own.len()
                && urls.iter().all(|url| own.contains(url))
        });
        if self >= Automation::Join && !is_listed {
            return Err(AutomationError::NotListed {
                name: flags.name.clone(),
                urls: own.join(","),
            });
        }

        let token = flags.initial_cluster_token.as_str();
        if self == Automation::StatefulSet && !flags.wal_dir.is_empty() {
            return Err(AutomationError::SeparateWalDir);
        }
        // The token identifies the cluster to join, so it must be neither empty nor the default.
        if self == Automation::Join && ["", "etcd-cluster"].contains(&token) {
            return Err(AutomationError::DefaultToken);
        }
        if self == Automation::StatefulSet && flags.force_new_cluster {
            return Err(AutomationError::Forced);
        }
        Ok(())
    }
}
