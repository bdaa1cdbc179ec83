//! Sorts the excerpts of all files by the cluster that they come from.

use super::fact::{Fact, LogEvent, MemberId};
use super::file::Excerpt;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Excerpts that are known to be from one cluster.
#[derive(Default)]
struct Group {
    cluster: Option<u64>,
    /// The members that wrote the excerpts or are mentioned in them.
    ids: BTreeSet<MemberId>,
    excerpts: Vec<Excerpt>,
}

impl Group {
    fn absorb(&mut self, other: Group) {
        self.cluster = self.cluster.or(other.cluster);
        self.ids.extend(other.ids);
        self.excerpts.extend(other.excerpts);
    }

    /// A restored cluster may have its old member IDs, but has a new cluster ID.
    fn is_same_cluster(&self, other: &Group) -> bool {
        match (self.cluster, other.cluster) {
            (Some(one), Some(other)) => one == other,
            _ => !self.ids.is_disjoint(&other.ids),
        }
    }
}

/// Returns the excerpts of each cluster. The cluster ID is rarely logged after startup, so members
/// are also grouped by the peers that they mention.
pub(super) fn split(mut excerpts: Vec<Excerpt>) -> Vec<Vec<Excerpt>> {
    attribute_rotated(&mut excerpts);

    let mut groups: Vec<Group> = Vec::new();
    for excerpt in excerpts {
        let mut ids = mentioned(&excerpt.facts);
        ids.extend(&excerpt.writers);
        let mut group = Group { cluster: excerpt.cluster, ids, excerpts: vec![excerpt] };
        while let Some(position) = groups.iter().position(|known| known.is_same_cluster(&group)) {
            let mut known = groups.remove(position);
            known.absorb(group);
            group = known;
        }
        groups.push(group);
    }

    // Quiet logs show nothing about their cluster. They are assumed to be from the only other one.
    let mut quiet = Group::default();
    let is_quiet = |group: &mut Group| group.cluster.is_none() && group.ids.len() <= 1;
    Vec::from_iter(groups.extract_if(.., is_quiet)).into_iter().for_each(|one| quiet.absorb(one));
    if let [only] = &mut groups[..] {
        only.absorb(quiet);
    } else if !quiet.excerpts.is_empty() {
        groups.push(quiet);
    }

    groups.sort_by(|one, other| one.excerpts[0].path.cmp(&other.excerpts[0].path));
    groups.into_iter().map(|group| group.excerpts).collect()
}

/// The members that these facts name.
pub(super) fn mentioned<'a>(facts: impl IntoIterator<Item = &'a Fact>) -> BTreeSet<MemberId> {
    let mut ids = BTreeSet::new();
    for fact in facts {
        match &fact.event {
            LogEvent::VoteRequested(peer)
            | LogEvent::VoteMessage(peer)
            | LogEvent::PeerInactive { peer, .. }
            | LogEvent::ProbeFailed { peer, .. }
            | LogEvent::PeerActive(peer) => ids.extend([peer]),
            LogEvent::Leader { old, new, .. } => ids.extend(old.iter().chain(new)),
            LogEvent::Membership { voters, learners } => ids.extend(voters.iter().chain(learners)),
            _ => {}
        }
    }
    ids
}

/// Gives an excerpt without an ID that of the other files of its series, if they all have the same
/// writer and none of them covers the same time.
fn attribute_rotated(excerpts: &mut [Excerpt]) {
    let mut by_series: BTreeMap<PathBuf, Vec<&mut Excerpt>> = BTreeMap::new();
    for excerpt in excerpts {
        by_series.entry(series(excerpt)).or_default().push(excerpt);
    }

    for series in by_series.into_values() {
        let (anonymous, named): (Vec<_>, Vec<_>) =
            series.into_iter().partition(|excerpt| excerpt.writers.is_empty());
        let writers: BTreeSet<_> = named.iter().flat_map(|one| one.writers.clone()).collect();
        for excerpt in anonymous {
            let is_concurrent = named.iter().any(|other| {
                other.times.first() < excerpt.times.last()
                    && excerpt.times.first() < other.times.last()
            });
            if writers.len() == 1 && !is_concurrent {
                excerpt.writers = writers.clone();
            }
        }
    }
}

/// What the files of one pod, or `etcd.log` and `etcd.log.1.gz`, have in common.
pub(super) fn series(excerpt: &Excerpt) -> PathBuf {
    let name = excerpt.path.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.split_once(".log").map_or(&*name, |(stem, _)| stem);
    excerpt.path.with_file_name(excerpt.label.as_deref().unwrap_or(stem))
}
