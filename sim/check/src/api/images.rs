//! Compares a backup or a checkpoint with the model after the same entry.

use crate::coverage::Coverage;
use crate::guarantee::{Guarantee, Violation};
use crate::history::Image;
use crate::model::Model;
use bytes::Bytes;
use detcd_proto::mvccpb::KeyValue;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

/// Checks that a backup or checkpoint has the same keys, leases, alarms, users and roles as the
/// model had at the same log index.
pub(super) fn check(
    model: &Model,
    image: &Image,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let Some(state) = model.states.get(image.index as usize) else {
        return Err(violation(image, "that entry is not committed"));
    };

    compare(image, "the revision", image.revision, state.revisions.newest)?;
    compare(image, "the compaction", image.compacted, state.revisions.compacted)?;
    compare(image, "the alarms", &image.alarms, &state.alarms)?;
    compare(image, "authentication", image.is_auth_enabled, state.auth.is_enabled)?;
    compare(image, "the users", &image.users, &state.auth.roles_by_user())?;
    compare(image, "the roles", &image.roles, &state.auth.permissions_by_role())?;
    let leases = state.leases.iter().map(|(id, lease)| (*id, lease.ttl_secs)).collect();
    compare(image, "the leases", &image.leases, &leases)?;
    let live = model.keys.live(&Bytes::new(), &[0], image.revision);
    compare(image, "the lease keys", &image.attached, &attached(&live))?;

    let mut found: BTreeMap<&Bytes, Vec<KeyValue>> = BTreeMap::new();
    for record in &image.records {
        found.entry(&record.key).or_default().push(record.clone());
    }
    for (key, versions) in &model.keys.versions {
        let written = &versions[..versions.partition_point(|kv| kv.mod_revision <= image.revision)];
        let found = found.remove(key).unwrap_or_default();

        // A checkpoint's data files may still hold compacted records, which a member drops when it
        // loads them. A backup must not have any.
        let found = if image.is_backup { &found } else { retained(&found, image.compacted) };
        compare(image, "a key", found, retained(written, image.compacted))?;
    }

    // The loop has removed every key that the model knows.
    compare(image, "unexpected keys", found, BTreeMap::new())?;

    coverage.mark_exercised(guarantee(image));
    Ok(())
}

/// The keys that have a lease, as an `Image` lists them.
pub(super) fn attached(keys: &[KeyValue]) -> BTreeSet<(i64, Bytes)> {
    keys.iter().filter(|kv| kv.lease != 0).map(|kv| (kv.lease, kv.key.clone())).collect()
}

/// The versions of a key that survive a compaction: the one that is current at `compacted`, and all
/// later ones. If the current one is a tombstone from before `compacted`, it is dropped too.
fn retained(versions: &[KeyValue], compacted: i64) -> &[KeyValue] {
    // A `version` of 0 marks a tombstone.
    let older = versions.partition_point(|kv| kv.mod_revision <= compacted);
    match versions[..older].last() {
        Some(kv) if kv.version > 0 || kv.mod_revision == compacted => &versions[older - 1..],
        Some(_) | None => &versions[older..],
    }
}

fn compare<T: PartialEq + Debug>(
    image: &Image,
    what: &str,
    found: T,
    expected: T,
) -> Result<(), Violation> {
    if found == expected {
        return Ok(());
    }
    Err(violation(image, &format!("mismatch in {what}: found {found:?}, expected {expected:?}")))
}

fn guarantee(image: &Image) -> Guarantee {
    if image.is_backup { Guarantee::BackupIsExact } else { Guarantee::CheckpointIsExact }
}

fn violation(image: &Image, reason: &str) -> Violation {
    let Image { member, index, compacted, .. } = image;
    let text =
        format!("m{member} wrote its state of entry {index}, compacted at {compacted}: {reason}");
    Violation::new(guarantee(image), Some(image.at), text)
}
