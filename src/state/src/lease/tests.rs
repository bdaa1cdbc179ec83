//! Tests for lease operations, leader deadlines and checkpoints.

use super::*;
use proptest::prelude::*;

const TTL_SECS_MIN: i64 = 2;

/// A grant whose log index is its ID plus 100.
fn grant_of(id: i64) -> Grant {
    Grant { id, index: id.cast_unsigned().wrapping_add(100) }
}

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Options that extend every lease by `n` seconds on promotion.
fn extend_by(n: u64) -> LeaderOptions {
    LeaderOptions { extend: secs(n), ..LeaderOptions::default() }
}

#[test]
fn rejects_invalid_grants() {
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    let mut grant = |id, ttl| lessor.grant(grant_of(id), ttl, secs(0));
    assert_eq!(grant(7, 60), Ok(60));
    assert_eq!(grant(-3, 60), Ok(60), "negative IDs are valid");

    assert_eq!(grant(7, 60), Err(Error::LeaseExists));
    assert_eq!(grant(8, TTL_SECS_MAX + 1), Err(Error::LeaseTtlTooLarge));
    assert_eq!(grant(0, 60), Err(Error::LeaseNotFound));
}

#[test]
fn short_ttl_is_raised_to_the_minimum() {
    let lessor = Lessor::new(TTL_SECS_MIN);
    assert_eq!(lessor.granted_ttl(-5), TTL_SECS_MIN);
    assert_eq!(lessor.granted_ttl(60), 60);
}

#[test]
fn revoking_an_unknown_lease_fails() {
    assert_eq!(Lessor::new(TTL_SECS_MIN).revoke(9), Err(Error::LeaseNotFound));
}

#[test]
fn the_leader_lists_leases_by_expiry() {
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    for (id, ttl) in [(1, 30), (2, 10), (3, 20)] {
        lessor.grant(grant_of(id), ttl, secs(0)).unwrap();
    }
    // A follower has no deadlines, and lists leases by ID.
    assert_eq!(lessor.leases_by_expiry(), [1, 2, 3]);

    lessor.promote(secs(0), extend_by(0));
    assert_eq!(lessor.leases_by_expiry(), [2, 3, 1]);

    // An expired lease is listed until it is revoked.
    assert_eq!(lessor.expired(secs(15), 10), [grant_of(2)]);
    lessor.renew(3, secs(15)).unwrap();
    assert_eq!(lessor.leases_by_expiry(), [2, 1, 3]);
}

#[test]
fn revoke_returns_attached_keys_in_order() {
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    lessor.grant(grant_of(7), 60, secs(0)).unwrap();
    for key in ["b", "a", "c", "a"] {
        lessor.attach(&Bytes::from(key), 7);
    }
    lessor.detach(&Bytes::from("c"), 7);
    lessor.detach(&Bytes::from("c"), 99);

    assert_eq!(lessor.revoke(7), Ok([Bytes::from("a"), Bytes::from("b")].into()));
    assert!(!lessor.exists(7));
    // Nothing that was added to the hash is left in it.
    assert_eq!(lessor.state_hash(), 0);
}

#[test]
fn follower_does_not_track_deadlines() {
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    lessor.grant(grant_of(1), 10, secs(0)).unwrap();

    assert_eq!(lessor.renew(1, secs(1)), Err(RenewError::NotPrimary));
    assert_eq!(lessor.expired(secs(1000), 10), []);
    assert_eq!(lessor.time_to_live(1, secs(0)).unwrap().remaining, None);
}

#[test]
fn renewal_restarts_the_countdown() {
    let mut lessor = promoted_with(1);
    assert_eq!(lessor.time_to_live(1, secs(100)).unwrap().remaining, Some(11));

    let renewed = lessor.renew(1, secs(105));

    assert_eq!(renewed, Ok(Renewed { ttl: 10, grant: grant_of(1), must_reset_ttl: false }));
    assert_eq!(lessor.time_to_live(1, secs(106)).unwrap().remaining, Some(9));
    assert_eq!(lessor.expired(secs(114), 10), []);
    assert_eq!(lessor.expired(secs(115), 10), [grant_of(1)]);
}

#[test]
fn unknown_or_expired_lease_cannot_be_renewed() {
    let mut lessor = promoted_with(1);
    assert_eq!(lessor.renew(2, secs(105)), Err(RenewError::NotFound));

    // Renewal fails both before and after the expiry is proposed.
    assert_eq!(lessor.renew(1, secs(111)), Err(RenewError::Expiring));
    assert_eq!(lessor.expired(secs(111), 10), [grant_of(1)]);
    assert_eq!(lessor.renew(1, secs(111)), Err(RenewError::Expiring));
    assert_eq!(lessor.time_to_live(1, secs(113)).unwrap().remaining, Some(-2));
}

#[test]
fn expiry_is_reported_again_only_if_its_proposal_was_lost() {
    let mut lessor = promoted_with(1);
    assert_eq!(lessor.expired(secs(111), 10), [grant_of(1)]);
    assert_eq!(lessor.expired(secs(111), 10), [], "the expiry is in flight");

    let unknown = grant_of(44);
    lessor.retry_expirations(&[grant_of(1), unknown]);
    assert_eq!(lessor.expired(secs(111), 10), [grant_of(1)]);

    assert_eq!(lessor.revoke(1), Ok(BTreeSet::new()));
    assert_eq!(lessor.next_deadline(), None);
}

#[test]
fn stale_decisions_do_not_affect_regranted_lease() {
    // Lease 1 is revoked and granted again at a later log index.
    let old = grant_of(1);
    let new = Grant { id: 1, index: 500 };
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    lessor.promote(secs(0), LeaderOptions::default());
    lessor.grant(old, 1000, secs(0)).unwrap();
    lessor.revoke(1).unwrap();
    lessor.grant(new, 1000, secs(5)).unwrap();
    assert!(lessor.is_current_grant(new) && !lessor.is_current_grant(old));

    // A checkpoint of the old grant is ignored, so a renewal has nothing to reset.
    lessor.checkpoint(old, 10);
    assert!(!lessor.renew(1, secs(6)).unwrap().must_reset_ttl);

    // Retrying the old grant's expiry leaves the new grant's expiry in flight.
    assert_eq!(lessor.expired(secs(2000), 10), [new]);
    lessor.retry_expirations(&[old]);
    assert_eq!(lessor.expired(secs(2000), 10), []);
}

#[test]
fn remaining_ttl_survives_leader_change() {
    let long = grant_of(1);
    let short = grant_of(2);
    let mut leader = Lessor::new(TTL_SECS_MIN);
    leader.promote(secs(0), LeaderOptions::default());
    leader.grant(long, 1000, secs(0)).unwrap();
    leader.grant(short, 300, secs(0)).unwrap();

    // After 300 seconds, the leader checkpoints the remaining TTL of the long lease.
    assert_eq!(leader.due_checkpoints(secs(299), 10), []);
    assert_eq!(leader.due_checkpoints(secs(300), 10), [(long, 700)]);
    leader.checkpoint(long, 700);

    // The next leader resumes the long lease from its checkpoint, and restarts the short one.
    let mut next_leader = Lessor::restore(TTL_SECS_MIN, &leader.encode().into(), []).unwrap();
    next_leader.promote(secs(5000), extend_by(3));
    assert_eq!(next_leader.expired(secs(5303), 10), [short]);
    assert_eq!(next_leader.expired(secs(5702), 10), []);
    assert_eq!(next_leader.expired(secs(5703), 10), [long]);
}

#[test]
fn renewal_resets_the_checkpointed_ttl() {
    let lease = grant_of(1);
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    lessor.promote(secs(0), LeaderOptions::default());
    lessor.grant(lease, 1000, secs(0)).unwrap();
    assert_eq!(lessor.due_checkpoints(secs(300), 10), [(lease, 700)]);
    lessor.checkpoint(lease, 700);

    let renewed = lessor.renew(1, secs(301)).unwrap();
    assert_eq!(renewed, Renewed { ttl: 1000, grant: lease, must_reset_ttl: true });

    // A checkpoint of 0 is the reset. The next checkpoint is due 300 seconds after a renewal.
    lessor.checkpoint(lease, 0);
    assert!(!lessor.renew(1, secs(302)).unwrap().must_reset_ttl);
    assert_eq!(lessor.due_checkpoints(secs(602), 10), [(lease, 700)]);
}

#[test]
fn new_leader_does_not_checkpoint_short_leases() {
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    lessor.grant(grant_of(1), 300, secs(0)).unwrap();
    lessor.promote(secs(0), extend_by(5));

    for now in (0..305).map(secs) {
        assert_eq!(lessor.due_checkpoints(now, 10), vec![]);
    }
    assert!(!lessor.renew(1, secs(304)).unwrap().must_reset_ttl);
}

/// A short lease keeps a remaining TTL that was logged before 0.6.0 until it is renewed.
#[test]
fn logged_remaining_ttl_of_short_lease_is_honored() {
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    for id in [1, 2] {
        lessor.grant(grant_of(id), 10, secs(0)).unwrap();
        lessor.checkpoint(grant_of(id), 4);
    }
    lessor.promote(secs(100), extend_by(1));

    // Both leases expire at 105: the promotion at 100, 4 seconds left and 1 second of extension.
    assert!(lessor.renew(1, secs(104)).unwrap().must_reset_ttl);
    assert_eq!(lessor.expired(secs(104), 10), vec![]);
    assert_eq!(lessor.expired(secs(105), 10), vec![grant_of(2)]);
}

#[test]
fn renewal_resets_in_flight_checkpoint() {
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    lessor.promote(secs(0), LeaderOptions::default());
    lessor.grant(grant_of(1), 1000, secs(0)).unwrap();
    assert_eq!(lessor.due_checkpoints(secs(300), 10), vec![(grant_of(1), 700)]);

    // A renewal needs a reset while a checkpoint is in flight or applied, until the reset is
    // applied.
    assert!(lessor.renew(1, secs(301)).unwrap().must_reset_ttl, "in flight");
    assert_eq!(lessor.due_checkpoints(secs(601), 10), vec![], "one at a time");
    lessor.checkpoint(grant_of(1), 700);
    assert!(lessor.renew(1, secs(601)).unwrap().must_reset_ttl, "in the log");
    lessor.checkpoint(grant_of(1), 0);
    assert!(!lessor.renew(1, secs(602)).unwrap().must_reset_ttl);

    // A rejected checkpoint changes nothing.
    assert_eq!(lessor.due_checkpoints(secs(902), 10), vec![(grant_of(1), 700)]);
    lessor.retry_checkpoints([grant_of(1), grant_of(44)].into_iter());
    assert!(!lessor.renew(1, secs(903)).unwrap().must_reset_ttl);
    // The remaining time is rounded up, so that a new leader does not shorten the lease.
    let late = secs(1203) + Duration::from_millis(1);
    assert_eq!(lessor.due_checkpoints(late, 10), vec![(grant_of(1), 700)]);
}

/// A newly promoted lessor with leases 1 to `count`, which all expire at 111 seconds.
fn promoted_with(count: i64) -> Lessor {
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    for id in 1..=count {
        lessor.grant(grant_of(id), 10, secs(0)).unwrap();
    }
    lessor.work.take();
    lessor.promote(secs(100), extend_by(1));
    lessor
}

#[test]
fn promotion_schedules_leases_in_bounded_steps() {
    let step = PROMOTION_STEP_LEASES.get();
    let mut lessor = promoted_with(3 * step as i64);
    assert_eq!(lessor.work.take(), step as u64);

    while lessor.resume_promotion() {
        assert_eq!(lessor.work.take(), step as u64);
    }
    lessor.assert_invariants();
    assert_eq!(lessor.expired(secs(110), usize::MAX), []);
    assert_eq!(lessor.expired(secs(111), usize::MAX).len(), 3 * step);
}

#[test]
fn unscheduled_leases_behave_like_scheduled_ones() {
    // The first step of the promotion leaves the last four leases without a timer.
    let last = PROMOTION_STEP_LEASES.get() as i64 + 4;
    let mut lessor = promoted_with(last);
    assert!(lessor.is_promoting());

    assert_eq!(lessor.leases_by_expiry().len(), lessor.len());
    assert_eq!(lessor.time_to_live(last, secs(105)).unwrap().remaining, Some(6));
    assert_eq!(lessor.renew(last, secs(105)).unwrap().ttl, 10);
    assert_eq!(lessor.renew(last - 1, secs(111)), Err(RenewError::Expiring));
    lessor.checkpoint(grant_of(last - 2), 1);
    lessor.revoke(last - 3).unwrap();

    // Only the renewed lease has a new deadline. All others still expire at 111.
    assert!(!lessor.resume_promotion());
    lessor.assert_invariants();
    assert_eq!(lessor.expired(secs(110), usize::MAX), [], "a checkpoint moved a deadline");
    assert_eq!(lessor.expired(secs(114), usize::MAX).len(), lessor.len() - 1);
    assert_eq!(lessor.expired(secs(115), usize::MAX), [grant_of(last)]);
}

#[test]
fn mass_expiry_is_batched() {
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    lessor.promote(secs(0), LeaderOptions::default());
    for id in 1..=100_000 {
        let ttl = if id % 2 == 0 { 10 } else { 110 };
        lessor.grant(grant_of(id), ttl, secs(0)).unwrap();
    }

    // Half of the leases expire at the same time.
    for _ in 0..50 {
        let batch = lessor.expired(secs(10), 1000);
        assert_eq!(batch.len(), 1000);
        for grant in batch {
            lessor.revoke(grant.id).unwrap();
        }
    }

    assert_eq!(lessor.expired(secs(10), 1000), []);
    assert_eq!(lessor.len(), 50_000);
}

#[test]
fn rejects_corrupt_encoding() {
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    lessor.grant(grant_of(1), 10, secs(0)).unwrap();
    lessor.attach(&Bytes::from("key"), 1);

    for whole in [lessor.encode(), lessor.encode_with_keys()] {
        for len in 0..whole.len() {
            assert!(
                Lessor::restore(TTL_SECS_MIN, &Bytes::copy_from_slice(&whole[..len]), []).is_err()
            );
        }
        let longer = [&whole[..], &[0]].concat();
        assert!(Lessor::restore(TTL_SECS_MIN, &longer.into(), []).is_err());
    }
}

#[test]
fn encoding_is_stable() {
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    for id in [i64::MIN, -1, 300] {
        lessor.grant(Grant { id, index: 5 }, 60, secs(0)).unwrap();
    }
    lessor.checkpoint(Grant { id: 300, index: 5 }, 20);

    // Two header bytes, and then four varints per lease: the difference from the previous ID, the
    // TTL, the remaining TTL and the grant index.
    let first = [&[0x80; 9][..], &[1, 60, 0, 5]].concat();
    let second = [&[0xff; 8][..], &[0x7f, 60, 0, 5]].concat();
    let expected = [&[3, 3][..], &first, &second, &[0xad, 2, 60, 20, 5]].concat();
    assert_eq!(lessor.encode(), expected);

    let restored = Lessor::restore(TTL_SECS_MIN, &expected.into(), []).unwrap();
    assert_eq!(restored.state_hash(), lessor.state_hash());
}

#[test]
fn listed_keys_do_not_keep_the_manifest_in_memory() {
    let key = Bytes::from("key");
    let mut lessor = Lessor::new(TTL_SECS_MIN);
    lessor.grant(grant_of(1), 10, secs(0)).unwrap();
    lessor.attach(&key, 1);
    let encoded = Bytes::from(lessor.encode_with_keys());

    let restored = Lessor::restore(TTL_SECS_MIN, &encoded, [(key, 1)]).unwrap();

    assert_eq!(restored.keys(1).count(), 1);
    assert!(encoded.is_unique());
}

#[derive(Clone, Debug)]
enum Step {
    Grant(i64, i64),
    Revoke(i64),
    /// Attaches the key with this number to a lease.
    Attach(u8, i64),
    Detach(u8, i64),
    /// Logs a lease's remaining TTL.
    Checkpoint(i64, i64),
    Renew(i64),
    /// Collects at most this many expired leases.
    Expire(usize),
    /// Treats all expiry proposals in flight as lost.
    Reject,
    /// Advances the clock by this many seconds.
    Wait(u64),
    Promote,
    Demote,
}

fn step() -> impl Strategy<Value = Step> {
    let id = 1..6i64;
    prop_oneof![
        (id.clone(), 1..20i64).prop_map(|(id, ttl)| Step::Grant(id, ttl)),
        id.clone().prop_map(Step::Revoke),
        (0..5u8, id.clone()).prop_map(|(key, id)| Step::Attach(key, id)),
        (0..5u8, id.clone()).prop_map(|(key, id)| Step::Detach(key, id)),
        (id.clone(), 0..30i64).prop_map(|(id, left)| Step::Checkpoint(id, left)),
        id.prop_map(Step::Renew),
        (1..3usize).prop_map(Step::Expire),
        Just(Step::Reject),
        (0..5u64).prop_map(Step::Wait),
        Just(Step::Promote),
        Just(Step::Demote),
    ]
}

/// A lease in the simple model.
#[derive(Clone, Default)]
struct Model {
    ttl: i64,
    remaining: i64,
    keys: BTreeSet<Bytes>,
    /// In seconds. It is meaningful only while the lessor is the primary.
    deadline: u64,
    /// The lease's expiry has been proposed.
    in_flight: bool,
}

/// Checks the invariants, and that both encodings restore the replicated state.
fn assert_round_trips(lessor: &Lessor) {
    lessor.assert_invariants();
    for encoded in [lessor.encode(), lessor.encode_with_keys()] {
        let ids = lessor.grants().map(|(id, ..)| id);
        let leased_keys = ids.flat_map(|id| lessor.keys(id).map(move |key| (key.clone(), id)));

        let again = Lessor::restore(1, &encoded.into(), leased_keys).unwrap();

        assert_eq!(again.encode_with_keys(), lessor.encode_with_keys());
        assert_eq!(again.state_hash(), lessor.state_hash());
        assert_eq!(again.memory_bytes(), lessor.memory_bytes());
    }
}

proptest! {
    #[test]
    fn agrees_with_a_reference_model(steps in prop::collection::vec(step(), 1..80)) {
        let mut lessor = Lessor::new(1);
        let mut model: BTreeMap<i64, Model> = BTreeMap::new();
        let mut now = 0u64;
        let mut primary = false;

        for step in steps {
            let key = |k: u8| Bytes::from(vec![b'a' + k]);
            match step {
                Step::Grant(id, ttl) => {
                    let actual = lessor.grant(grant_of(id), ttl, secs(now));
                    prop_assert_eq!(actual.is_ok(), !model.contains_key(&id));
                    let deadline = now + ttl as u64;
                    model.entry(id).or_insert(Model { ttl, deadline, ..Model::default() });
                }
                Step::Revoke(id) => {
                    let keys = model.remove(&id).map(|lease| lease.keys);
                    prop_assert_eq!(lessor.revoke(id).ok(), keys);
                }
                Step::Attach(k, id) => if let Some(lease) = model.get_mut(&id) {
                    lease.keys.insert(key(k));
                    lessor.attach(&key(k), id);
                },
                Step::Detach(k, id) => {
                    lessor.detach(&key(k), id);
                    if let Some(lease) = model.get_mut(&id) { lease.keys.remove(&key(k)); }
                }
                Step::Checkpoint(id, left) => {
                    lessor.checkpoint(grant_of(id), left);
                    if let Some(lease) = model.get_mut(&id) {
                        lease.remaining = left.min(lease.ttl);
                    }
                }
                Step::Renew(id) => {
                    let expected = match model.get_mut(&id) {
                        _ if !primary => Err(RenewError::NotPrimary),
                        None => Err(RenewError::NotFound),
                        Some(l) if l.in_flight || l.deadline <= now => {
                            Err(RenewError::Expiring)
                        }
                        Some(l) => {
                            l.deadline = now + l.ttl as u64;
                            Ok(Renewed {
                                ttl: l.ttl,
                                grant: grant_of(id),
                                must_reset_ttl: l.remaining > 0,
                            })
                        }
                    };
                    prop_assert_eq!(lessor.renew(id, secs(now)), expected);
                }
                Step::Expire(max) => {
                    let mut due: Vec<(u64, i64)> = model.iter()
                        .filter(|(_, l)| primary && !l.in_flight && l.deadline <= now)
                        .map(|(&id, l)| (l.deadline, id)).collect();
                    due.sort_unstable();
                    due.truncate(max);
                    let due: Vec<Grant> = due.into_iter().map(|(_, id)| grant_of(id)).collect();
                    due.iter().for_each(|g| model.get_mut(&g.id).unwrap().in_flight = true);
                    prop_assert_eq!(lessor.expired(secs(now), max), due);
                }
                Step::Reject => {
                    let grants: Vec<Grant> = model.keys().map(|id| grant_of(*id)).collect();
                    lessor.retry_expirations(&grants);
                    model.values_mut().for_each(|l| l.in_flight = false);
                }
                Step::Wait(more) => now += more,
                Step::Promote => {
                    primary = true;
                    lessor.promote(secs(now), extend_by(1));
                    for l in model.values_mut() {
                        let left = 1 + if l.remaining > 0 { l.remaining } else { l.ttl };
                        (l.deadline, l.in_flight) = (now + left as u64, false);
                    }
                }
                Step::Demote => {
                    primary = false;
                    lessor.demote();
                    model.values_mut().for_each(|l| l.in_flight = false);
                }
            }

            // After every step, the lessor must match the model.
            assert_round_trips(&lessor);
            let mut listed = lessor.leases_by_expiry();
            listed.sort_unstable();
            prop_assert_eq!(listed, model.keys().copied().collect::<Vec<_>>());
            for (&id, l) in &model {
                let actual = lessor.time_to_live(id, secs(now)).unwrap();
                prop_assert_eq!(actual.granted, l.ttl);
                let left = l.deadline as i64 - now as i64;
                prop_assert_eq!(actual.remaining, primary.then_some(left));
                prop_assert_eq!(Vec::from_iter(lessor.keys(id)), Vec::from_iter(&l.keys));
            }
        }
    }
}

#[test]
fn large_lease_is_charged_for_key_deletion_memory() {
    // The memory estimate for 5000 keys that are spread evenly over this many leases.
    let memory_with = |leases: i64| {
        let mut lessor = Lessor::new(1);
        for id in 1..=leases {
            lessor.grant(Grant { id, index: 1 }, 5, Duration::ZERO).unwrap();
        }
        (0..5000).for_each(|key| lessor.attach(&key.to_string().into(), 1 + key % leases));
        let bytes = lessor.memory_bytes();

        lessor.detach(&"0".into(), 1);
        (1..=leases).for_each(|id| drop(lessor.revoke(id)));
        assert_eq!(lessor.memory_bytes(), 0);
        bytes
    };
    // Five leases stay within `SMALL_LEASE_KEYS` each, whereas one lease exceeds it by far.
    assert!(memory_with(1) > 4 * memory_with(5));
}
