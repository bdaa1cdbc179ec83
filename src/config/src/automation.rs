//! The flags with which members change the membership by themselves.

use crate::raw::Raw;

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
    pub(crate) fn read(raw: &Raw) -> Automation {
        let flags = [
            ("statefulset", Automation::StatefulSet),
            ("auto-join", Automation::Join),
            ("auto-promote", Automation::Promote),
        ];
        flags.into_iter().find(|(flag, _)| raw.bool(flag)).map_or(Automation::Off, |found| found.1)
    }

    /// Refuses what contradicts it, for the member with this name and these peer URLs.
    pub(crate) fn check(
        self,
        (name, own): (&str, Vec<String>),
        initial_cluster: &[(String, Vec<String>)],
        wal_dir: &str,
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
        Ok(())
    }
}
