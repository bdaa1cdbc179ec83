//! Updates the view from the events that members report, and derives facts for the Raft checker.

use super::{LeaseChange, View};
use crate::causes::Cause;
use crate::causes::ledger::ALL;
use crate::history::Peer;
use crate::member_set::has;
use crate::observation::{Configuration, Fact};
use detcd_env::recorder::{Event, Integrity, RoleName, Transfer};
use sim_plan::World;

/// The members in `Event::MembersChanged`: ID, whether it is a voter, and its peer URLs.
type ReportedMembers = [(u64, bool, String)];

impl View {
    /// The slots of the members in an `Event::MembersChanged`.
    pub fn configuration_of(&self, members: &ReportedMembers, removed: &[u64]) -> Configuration {
        let mut configuration = Configuration::default();
        for (id, is_voter, urls) in members {
            match self.slot_of(*id, urls) {
                Some(slot) if *is_voter => configuration.voters |= 1 << slot,
                Some(slot) => configuration.learners |= 1 << slot,
                None => {}
            }
        }
        for slot in removed.iter().filter_map(|id| self.ids.get(id)) {
            configuration.removed |= 1 << slot;
        }
        for (id, _, urls) in members.iter().filter(|(id, ..)| !removed.contains(id)) {
            configuration.reused |= self.slot_of(*id, urls).map_or(0, |slot| 1 << slot);
        }
        configuration.reused &= configuration.removed;
        configuration
    }

    /// The slot of a member. A new one is known by its URL: slot 2 has `http://10.0.0.3:2380`, or
    /// as a pod `http://m-2.pods:2380`. An application may add a member that has no slot.
    fn slot_of(&self, id: u64, urls: &str) -> Option<usize> {
        if let Some(slot) = self.ids.get(&id) {
            return Some(*slot);
        }
        let host = urls.strip_prefix("http://")?.strip_suffix(":2380")?;
        let slot = match self.plan.world {
            World::Store => 0,
            World::StatefulSet => host.strip_prefix("m-")?.strip_suffix(".pods")?.parse().ok()?,
            World::Cluster | World::MajorityDataLoss => {
                host.strip_prefix("10.0.0.")?.parse::<usize>().ok()?.checked_sub(1)?
            }
        };
        (slot < self.members.len()).then_some(slot)
    }

    /// Whether a member that has just become a candidate was asked to by its leader. The request
    /// may arrive long after the transfer began, and only it skips the pre-vote.
    pub(crate) fn campaigns_on_request(&self, member: usize) -> bool {
        self.members[member].leader.is_some() && self.ledger.is_successor(member)
    }

    pub(super) fn record_event(&mut self, member: usize, event: &Event) -> Vec<Fact> {
        let now = self.now;
        let view = &mut self.members[member];
        match *event {
            Event::Recovered { .. } => return self.record_recovery(member, event),
            Event::RoleChanged { role, term, leader } => {
                return Vec::from_iter(self.record_role(member, role, term, leader));
            }
            Event::HardState { term, vote, commit } => {
                return vec![Fact::HardState { term, vote, commit }];
            }
            Event::Persisted { last_index, .. } => {
                view.persisted = last_index;
                return vec![Fact::Persisted { last_index }];
            }
            Event::Committed { index, term, checksum } => {
                self.change_entry(index, |entry| entry.term = term);
                return vec![Fact::Committed { index, term, checksum }];
            }
            Event::Applied { index, term, revision, state_hash } => {
                view.applied = index;
                // The revision of a corrupted state may be wrong.
                if self.corruption[member].since.is_none() {
                    self.change_entry(index, |entry| entry.revision = Some(revision));
                }
                return vec![Fact::Applied { index, term, revision, state_hash }];
            }
            Event::MembersChanged { index, ref members, ref removed } => {
                return vec![self.record_members(index, members, removed)];
            }
            Event::ChangeProposed { index, term, commit, applied } => {
                return vec![Fact::ChangeProposed { index, term, commit, applied }];
            }
            Event::Checkpointed { index, revision, state_hash, .. } => {
                view.set_checkpoint(index, revision, now);
                return vec![Fact::Checkpointed { index, revision, state_hash }];
            }
            Event::Installed { index, term, revision, state_hash } => {
                view.applied = index;
                view.installed = index;
                view.loaded_at = now;
                view.set_checkpoint(index, revision, now);
                let loaded = Fact::Loaded { index, revision, state_hash };
                return vec![Fact::Installed { index, term }, loaded];
            }

            Event::Rewritten { .. } => view.rewrites += 1,
            Event::Transfer(Transfer::Begun) => view.is_receiving_snapshot = true,
            Event::Transfer(Transfer::Ended) => view.is_receiving_snapshot = false,
            Event::Recovering { is_over } => view.is_recovering = !is_over,
            Event::Integrity { integrity: Integrity::Trusted, .. } => {
                self.corruption[member].quarantined_at = None;
            }
            Event::Integrity { integrity, .. } => {
                view.was_quarantined |= integrity == Integrity::Quarantined;
                self.corruption[member].quarantined_at.get_or_insert(now);
            }
            Event::LeaderTransfer { to, .. } if let Some(&successor) = self.ids.get(&to) => {
                self.ledger.begin_transfer(member, successor, view.election_timeout);
            }
            Event::LeaseGranted { index, id, ttl, .. } => {
                let ttl = u64::try_from(ttl).ok();
                let grant = LeaseChange { index, at: now, is_end: false, is_expiry: false, ttl };
                self.record_lease(id, grant);
            }
            Event::LeaseEnded { index, id, expired: is_expiry, .. } => {
                self.record_lease(
                    id,
                    LeaseChange { index, at: now, is_end: true, is_expiry, ttl: None },
                );
            }
            _ => {}
        }
        Vec::new()
    }

    /// Records what a starting member has found on its disk.
    fn record_recovery(&mut self, member: usize, event: &Event) -> Vec<Fact> {
        let Event::Recovered {
            member: id,
            term,
            vote,
            last_index,
            commit,
            applied,
            revision,
            state_hash,
            is_lost,
            is_recovering,
            ..
        } = *event
        else {
            unreachable!("{event:?} is not a recovery event")
        };

        let view = &mut self.members[member];
        view.persisted = last_index;
        view.applied = applied;
        view.checkpoint_index = applied;
        view.checkpoint_revision = revision;
        view.is_recovering = is_recovering;
        self.ledger.end(Cause::Down, 1 << member);

        // A member may restart with less than it had reported as durable only if the simulator has
        // damaged its disk, and the member has noticed the loss. A pod with a new ID begins anew.
        let mut facts = Vec::new();
        let has_new_id = self.own_ids.insert(member, id).is_some_and(|former| former != id);
        if has_new_id || is_recovering && has(self.condition().damaged, member) {
            facts.push(Fact::Damaged);
        }
        facts.push(Fact::Recovered { term, vote, last_index, commit });

        // A member without a usable checkpoint has loaded no state that could be checked.
        if !is_lost {
            facts.push(Fact::Loaded { index: applied, revision, state_hash });
        }
        facts
    }

    /// Records the member's new role, term and leader. Returns a fact if it has won an election.
    fn record_role(
        &mut self,
        member: usize,
        role: RoleName,
        term: u64,
        leader: u64,
    ) -> Option<Fact> {
        if role == RoleName::Candidate {
            if self.campaigns_on_request(member) {
                self.ledger.add_cause(Cause::RecentTransfer, ALL, 0);
            }
            self.ledger.campaigned();
        }

        let view = &mut self.members[member];
        let was_leader = view.is_leader;
        view.is_leader = role == RoleName::Leader;
        view.term = term;
        view.leader = self.ids.get(&leader).copied();
        view.role_since = self.now;
        if role != RoleName::Leader {
            self.ledger.stepped_down(member);
            return None;
        }
        if was_leader {
            return None;
        }

        view.elected_at = self.now;
        self.history.leaders.insert(term, member);
        self.history.elections.push((self.now, member));
        self.ledger.elected(member);

        // A re-election leaves `leaders` unchanged, so its two members always differ.
        if self.last_elected() != Some(member) {
            self.leaders = [self.last_elected(), Some(member)];
        }
        Some(Fact::Leads { term, id: self.id_of(member).unwrap_or_default() })
    }

    /// Records the configuration that a member has after entry `index`.
    fn record_members(&mut self, index: u64, members: &ReportedMembers, removed: &[u64]) -> Fact {
        let configuration = self.configuration_of(members, removed);

        // A lagging or restarted member reports old configurations, which must not replace newer
        // ones.
        let is_newest = index >= self.urls_at;
        self.urls_at = index.max(self.urls_at);

        for (id, is_voter, urls) in members {
            let url_list = urls.split(',').map(str::to_string);
            let peer = Peer { is_learner: !is_voter, urls: url_list.clone().collect() };
            self.history.configurations.entry(index).or_default().insert(*id, peer);

            let Some(slot) = self.slot_of(*id, urls) else { continue };
            self.ids.insert(*id, slot);
            if is_newest {
                self.urls.insert(slot, url_list.collect());
            }
        }

        // The first entries add the initial members one by one, so their voter sets are partial.
        if is_newest && index >= self.plan.options.members as u64 {
            self.ledger.set_voters(configuration.voters);
        }
        Fact::Members { index, configuration }
    }

    /// Whether the entry `index` changes the lease for the first time. Every member reports it.
    pub fn is_new_lease_change(&self, id: i64, index: u64) -> bool {
        self.leases.get(&id).is_none_or(|known| known.index < index)
    }

    fn record_lease(&mut self, id: i64, change: LeaseChange) {
        if self.is_new_lease_change(id, change.index) {
            self.leases.insert(id, change);
        }
    }
}
