//! Tests that use hand-built archives instead of a cluster.

use crate::archiver::cleanup::Cleanup;
use crate::format::{AuthMark, Changes, CompactionHash, LeaseUse, Segment, TimeMark};
use crate::name::Name;
use crate::*;
use bytes::Bytes;
use detcd_env::{Disk, MemDisk};
use detcd_proto::mvccpb::{self, KeyValue};
use detcd_storage::BackupFile;
use detcd_storage::bbolt::Writer;
use futures::executor::block_on;
use futures::future::BoxFuture;
use prost::Message;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const DIR: &str = "/archive";
const LEASE: i64 = -7;

/// An archive with a model of its keys. Revision N is written at second N.
struct Fixture {
    disk: MemDisk,
    archive: Archive,
    id: GenerationId,
    end: Position,
    next: Segment,
    /// The expected keys, indexed by revision.
    states: Vec<Keys>,
}

impl Fixture {
    /// Creates an archive with a base at revision 1, and one segment for each later revision.
    fn up_to(revision: i64) -> Fixture {
        let disk = MemDisk::new();
        let store = block_on(Directory::writable(Arc::new(disk.clone()), Path::new(DIR))).unwrap();
        let archive = Archive {
            store: Arc::new(store),
            disk: Arc::new(disk.clone()),
            scratch_dir: DIR.into(),
            observer: Arc::new(|_| {}),
        };
        let mut fixture = Fixture {
            disk,
            archive,
            id: GenerationId { number: 1, writer: 1, cluster_id: u64::MAX },
            end: Position { writer: 1, sequence: 0, revision: 1, uptime_ms: 1000 },
            next: Segment {
                marks: vec![TimeMark { time_ms: 1000, revision: 1 }],
                ..Segment::default()
            },
            states: vec![Keys::new(); 2],
        };

        fixture.add_base(empty_snapshot());
        fixture.extend_to(revision);
        fixture
    }

    fn begin_generation(&mut self, number: i64, revision: i64) {
        self.id.number = number;
        self.end = Position { sequence: 0, revision, ..self.end };
        self.add_base(empty_snapshot());
    }

    fn extend_to(&mut self, last: i64) {
        for revision in self.end.revision + 1..=last {
            self.add_revision(revision * 1000);
        }
    }

    /// Archives one revision, which changes one of three keys in rotation. Every fifth revision is
    /// a deletion, and revision 3 uses `LEASE`.
    fn add_revision(&mut self, time_ms: i64) {
        let revision = self.end.revision + 1;
        let key = Bytes::from(format!("key{}", revision % 3));
        let mut keys = self.states.last().unwrap().clone();
        let mut kv = KeyValue { key: key.clone(), mod_revision: revision, ..KeyValue::default() };
        let old = keys.remove(&key);
        let is_delete = revision % 5 == 0;
        if !is_delete {
            kv.create_revision = old.as_ref().map_or(revision, |old| old.create_revision);
            kv.version = old.map_or(1, |old| old.version + 1);
            kv.value = revision.to_string().into();
            kv.lease = if revision == 3 { LEASE } else { 0 };
            keys.insert(key, kv.clone());
        }
        self.states.push(keys);

        let event = mvccpb::Event { r#type: is_delete.into(), kv: Some(kv), prev_kv: None };
        self.next.revisions.push(Changes { events: vec![event] }.encode_to_vec().into());
        self.next.push_mark(TimeMark { time_ms, revision });
        let to = Position {
            writer: self.end.writer,
            sequence: self.end.sequence + 1,
            revision,
            uptime_ms: revision * 1000,
        };
        self.write(Name::Segment(self.next.name(self.id, self.end, to)), self.next.encode_to_vec());
        self.write(Name::Head(self.id, to), Vec::new());
        self.end = to;
        self.next = self.next.successor();
    }

    fn add_base(&self, snapshot: Vec<u8>) -> BaseName {
        let Position { writer, revision, uptime_ms, .. } = self.end;
        let id = BaseId { generation: self.id, writer, uptime_ms, time: Timestamp(uptime_ms) };
        let size_bytes = snapshot.len() as i64;
        let base = BaseName {
            id,
            revision,
            compact_revision: revision,
            auth_version: 2,
            part_count: 1,
            size_bytes,
        };
        self.write(Name::Part(id, 0), snapshot);
        self.write(Name::Base(base), Vec::new());
        base
    }

    fn write(&self, name: Name, payload: Vec<u8>) {
        block_on(self.archive.write(name, payload)).unwrap();
    }

    fn corrupt_file(&self, name: Name) {
        let path = Path::new(DIR).join(name.to_string());
        let mut contents = self.disk.contents(&path).unwrap();
        contents[3] ^= 1;
        self.disk.set_contents(&path, contents);
    }

    fn catalog(&self) -> Catalog {
        block_on(self.archive.catalog()).unwrap()
    }

    fn generation(&self) -> Generation {
        self.catalog().generations.pop().unwrap()
    }

    fn locate(&self, point: RecoveryPoint, generation: Option<i64>) -> Result<GenerationId> {
        Ok(block_on(self.archive.locate(point, generation))?.generation.id)
    }

    fn summary(&self, point: RecoveryPoint) -> Restored {
        let target = block_on(self.archive.locate(point, None)).unwrap();
        block_on(self.archive.restore(&target, &mut |_| Ok(()))).unwrap()
    }

    fn snapshot(&self, point: RecoveryPoint) -> Result<Vec<u8>> {
        let target = block_on(self.archive.locate(point, None))?;
        let mut file = Vec::new();
        block_on(
            self.archive.restore(&target, &mut |bytes| std::io::Write::write_all(&mut file, bytes)),
        )?;
        Ok(file)
    }

    fn restore(&self, point: RecoveryPoint) -> Result<BackupFile> {
        self.disk.set_contents(Path::new("/restored"), self.snapshot(point)?);
        Ok(block_on(BackupFile::open(&self.disk, Path::new("/restored"), false))?)
    }

    fn assert_restores_from(&self, first: i64) {
        for revision in first..=self.end.revision {
            let snapshot = self.restore(RecoveryPoint::Time(Timestamp(revision * 1000))).unwrap();
            let expected = (revision, self.states[revision as usize].clone());
            assert_eq!(block_on(read_snapshot(&snapshot, None, &all_keys())).unwrap(), expected);
        }
    }

    fn revision_at(&self, time_ms: i64) -> Result<i64> {
        Ok(block_on(self.archive.locate(RecoveryPoint::Time(Timestamp(time_ms)), None))?.revision)
    }

    /// Sweeps, merges and expires as writer 1, keeping everything needed from uptime `cutoff_ms`
    /// on.
    fn clean_up(&self, cutoff_ms: i64) -> Result<()> {
        let settings = Settings { merge_counts: [2, 4, 8], ..Settings::default() };
        let mut cleanup = Cleanup::new(&self.archive, 1);
        block_on(cleanup.sweep(&self.generation()))?;
        block_on(cleanup.merge(&self.generation(), &settings))?;
        block_on(cleanup.expire(&self.catalog(), cutoff_ms))
    }
}

fn all_keys() -> KeySet {
    KeySet(vec![Selector::Prefix(Bytes::new())])
}

fn empty_snapshot() -> Vec<u8> {
    let mut planner = Writer::planning();
    planner.begin("key");
    planner.end();

    let mut writer = Writer::writing(planner.finish());
    writer.begin("key");
    writer.end();
    writer.finish();
    writer.take(1).to_vec()
}

#[test]
fn every_revision_is_restored_before_and_after_merging() {
    let fixture = Fixture::up_to(20);
    fixture.assert_restores_from(1);
    let listed_before = block_on(fixture.archive.locate(RecoveryPoint::Latest, None)).unwrap();

    // The 19 segments merge into aligned blocks of 8, 8, 2 and 1.
    fixture.clean_up(0).unwrap();
    let ends: Vec<i64> =
        fixture.generation().segments.iter().map(|name| name.to.sequence).collect();
    assert_eq!(ends, [8, 16, 18, 19]);
    fixture.assert_restores_from(1);

    // A listing from before the merge still works, although its segments are gone.
    let keys = block_on(fixture.archive.read_keys(&listed_before, &all_keys())).unwrap();
    assert_eq!(keys, fixture.states[20]);
}

#[test]
fn loss_of_any_file_with_data_is_detected() {
    for name in Fixture::up_to(5).generation().files {
        let fixture = Fixture::up_to(5);
        let is_needed = !matches!(name, Name::Head(..));

        fixture.corrupt_file(name);
        let verified = block_on(fixture.archive.verify(&fixture.generation(), Scope::All));
        assert_eq!(verified.is_err(), is_needed, "{name}");

        block_on(fixture.archive.delete(name)).unwrap();
        assert_eq!(fixture.restore(RecoveryPoint::Latest).is_err(), is_needed, "{name}");
    }
}

#[test]
fn a_cleanup_can_be_interrupted_at_any_step() {
    for steps in 0.. {
        let mut fixture = Fixture::up_to(10);
        fixture.add_base(fixture.snapshot(RecoveryPoint::Latest).unwrap());
        fixture.extend_to(13);

        // This is not a valid archive file name, so cleanup must leave the file alone.
        let foreign = Path::new(DIR).join("1.writer");
        block_on(fixture.disk.create(&foreign)).unwrap();

        fixture.disk.fail_after(steps, ErrorKind::StorageFull);
        let result = fixture.clean_up(11_000);
        fixture.disk.heal();

        fixture.assert_restores_from(10);
        assert!(fixture.generation().defects().is_empty());
        if result.is_ok() {
            assert_eq!(fixture.generation().restorable(), [10..=13]);
            assert!(block_on(fixture.disk.exists(&foreign)).unwrap());
            break;
        }
    }
}

#[test]
fn recent_or_corrupt_base_does_not_expire_older_files() {
    let mut fixture = Fixture::up_to(6);
    let base = fixture.add_base(fixture.snapshot(RecoveryPoint::Latest).unwrap());
    fixture.extend_to(8);

    // The second base, at uptime 6000, is newer than this cutoff.
    fixture.clean_up(5999).unwrap();

    // It is old enough for the next cutoff, but corrupt.
    fixture.corrupt_file(Name::Part(base.id, 0));
    assert!(matches!(fixture.clean_up(6000), Err(Error::Corrupt(_))));
    fixture.assert_restores_from(1);
}

#[test]
fn generation_expires_once_a_newer_one_has_a_base_older_than_the_cutoff() {
    let mut fixture = Fixture::up_to(4);
    fixture.id.cluster_id = 7;
    fixture.begin_generation(2, 1);

    // The base of generation 2 was taken at uptime 4000.
    fixture.clean_up(3999).unwrap();
    assert_eq!(fixture.catalog().generations.len(), 2);

    fixture.clean_up(4000).unwrap();
    assert_eq!(fixture.catalog().generations.len(), 1);
    assert_eq!(fixture.generation().id.number, 2);
}

#[test]
fn latest_is_ambiguous_only_while_an_older_generation_reaches_further() {
    let mut fixture = Fixture::up_to(4);
    fixture.begin_generation(2, 3);
    assert!(matches!(
        fixture.locate(RecoveryPoint::Latest, None),
        Err(Error::AmbiguousGeneration(_))
    ));

    fixture.extend_to(4);
    assert_eq!(fixture.locate(RecoveryPoint::Latest, None).unwrap().number, 2);
}

#[test]
fn revision_in_several_generations_is_ambiguous() {
    let mut fixture = Fixture::up_to(4);
    fixture.begin_generation(2, 4);

    assert!(matches!(
        fixture.locate(RecoveryPoint::Revision(4), None),
        Err(Error::AmbiguousGeneration(_))
    ));
    assert_eq!(fixture.locate(RecoveryPoint::Revision(4), Some(1)).unwrap().number, 1);
    assert_eq!(fixture.locate(RecoveryPoint::Revision(3), None).unwrap().number, 1);
}

#[test]
fn two_generations_with_one_number_are_both_reachable() {
    let mut fixture = Fixture::up_to(4);
    fixture.id.writer = 2;
    fixture.begin_generation(1, 4);

    assert_eq!(fixture.locate(RecoveryPoint::Revision(3), Some(1)).unwrap().writer, 1);
    assert_eq!(fixture.locate(RecoveryPoint::Revision(4), Some(1)).unwrap().writer, 2);
}

#[test]
fn revision_uses_its_first_base_and_latest_uses_the_last() {
    let mut fixture = Fixture::up_to(1);
    let first = fixture.generation().bases[0];
    fixture.end.uptime_ms += 1000;
    let last = fixture.add_base(empty_snapshot());

    assert_eq!(fixture.summary(RecoveryPoint::Revision(1)).base, first);
    assert_eq!(fixture.summary(RecoveryPoint::Latest).base, last);

    fixture.corrupt_file(Name::Part(first.id, 0));
    assert_eq!(fixture.summary(RecoveryPoint::Revision(1)).base, last);
}

#[test]
fn restore_reports_auth_changes_since_base() {
    let mut fixture = Fixture::up_to(3);

    // The users change between revisions 3 and 4, from the base's auth version 2 to 5.
    fixture.next.auth_marks.push(AuthMark { time_ms: 3500, revision: 3, version: 5 });
    fixture.extend_to(10);
    fixture.clean_up(0).unwrap();

    assert!(!fixture.summary(RecoveryPoint::Revision(2)).has_stale_users);
    assert!(!fixture.summary(RecoveryPoint::Time(Timestamp(3400))).has_stale_users);
    assert!(fixture.summary(RecoveryPoint::Time(Timestamp(3600))).has_stale_users);
    assert!(fixture.summary(RecoveryPoint::Latest).has_stale_users);

    fixture.add_base(fixture.snapshot(RecoveryPoint::Latest).unwrap());
    assert!(!fixture.summary(RecoveryPoint::Latest).has_stale_users);
}

#[test]
fn hash_mismatch_on_empty_revision_is_not_corruption() {
    let mut fixture = Fixture::up_to(1);
    fixture.next.hashes.push(CompactionHash { revision: 1, compact_revision: 1, hash: 7 });
    fixture.extend_to(2);

    let verified = block_on(fixture.archive.verify(&fixture.generation(), Scope::All));
    assert_eq!(verified.unwrap().hash_revision, None);
}

#[test]
fn superseded_archiver_cannot_delete() {
    let fixture = Fixture::up_to(6);
    block_on(fixture.archive.claim(2)).unwrap();
    assert!(matches!(block_on(fixture.archive.claim(2)), Err(Error::Store { .. })));
    assert!(matches!(fixture.clean_up(0), Err(Error::Superseded)));
}

/// A store that loses the existing file before each of its next `count` writes. With no limit, it
/// acts like an S3 server that ignores `If-None-Match`.
struct Overwriting {
    store: Arc<dyn Store>,
    count: AtomicUsize,
}

impl Store for Overwriting {
    fn list(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        self.store.list()
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Bytes>> {
        self.store.read(name)
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            if self.count.load(Ordering::Relaxed) > 0 {
                self.count.fetch_sub(1, Ordering::Relaxed);
                drop(self.store.delete(name).await);
            }
            self.store.create(name, contents).await
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>> {
        self.store.delete(name)
    }
}

#[test]
fn store_without_conditional_writes_cannot_be_claimed() {
    let mut archive = Fixture::up_to(1).archive;
    archive.store = Arc::new(Overwriting { store: archive.store, count: usize::MAX.into() });
    assert!(matches!(block_on(archive.claim(2)), Err(Error::NoConditionalWrites)));
}

#[test]
fn lost_claim_is_not_mistaken_for_a_store_without_conditional_writes() {
    // The claim disappears between its creation and the first attempt to overwrite it.
    let mut archive = Fixture::up_to(1).archive;
    archive.store = Arc::new(Overwriting { store: archive.store, count: 2.into() });
    block_on(archive.claim(2)).unwrap();
    assert_eq!(block_on(archive.catalog()).unwrap().last_writer, 2);
}

#[test]
fn late_segments_of_a_superseded_archiver_are_ignored() {
    let fixture = Fixture::up_to(6);

    // Writer 2 resumed after revision 3, so the later segments of writer 1 arrived too late.
    let from = fixture.generation().segments[1].to;
    let to = Position { writer: 2, sequence: from.sequence + 1, ..from };
    let name = fixture.next.name(fixture.id, from, to);
    fixture.write(Name::Segment(name), fixture.next.encode_to_vec());
    assert_eq!(fixture.generation().restorable(), [1..=3]);
}

#[test]
fn unknown_or_ambiguous_time_is_an_error() {
    let mut fixture = Fixture::up_to(4);
    assert_eq!(fixture.revision_at(2999).unwrap(), 2);
    assert!(matches!(fixture.revision_at(999), Err(Error::TimeOutside { .. })));
    assert!(matches!(fixture.revision_at(4001), Err(Error::TimeOutside { .. })));

    // The archiver recorded nothing between seconds 4 and 60.
    fixture.add_revision(60_000);
    assert!(matches!(fixture.revision_at(30_000), Err(Error::TimeUnknown { .. })));

    // The clock is set back, so the time 2999 occurs twice.
    fixture.add_revision(2500);
    fixture.add_revision(3500);
    assert!(matches!(fixture.revision_at(2999), Err(Error::AmbiguousTime(_))));
}

#[test]
fn restore_finds_lease_ttl_in_later_segment() {
    let mut fixture = Fixture::up_to(2);

    // The TTL lookup is still pending when revision 3 is archived.
    let lease = LeaseUse { id: LEASE, revision: 3, ttl_secs: 0 };
    fixture.next.pending_leases.push(lease);
    fixture.extend_to(3);
    assert_eq!(ttls(&fixture, 3), [FALLBACK_TTL_SECS]);

    // A later segment records the TTL. Revision 6 overwrites the key without a lease.
    fixture.next.pending_leases.clear();
    fixture.next.leases.push(LeaseUse { ttl_secs: 900, ..lease });
    fixture.extend_to(6);
    assert_eq!(ttls(&fixture, 3), [900]);
    assert!(ttls(&fixture, 6).is_empty());
}

fn ttls(fixture: &Fixture, revision: i64) -> Vec<i64> {
    let leases = block_on(fixture.restore(RecoveryPoint::Revision(revision)).unwrap().decode())
        .unwrap()
        .leases;
    leases.iter().map(|lease| lease.ttl).collect()
}

#[test]
fn verify_compares_recorded_hash_if_available() {
    let mut fixture = Fixture::up_to(4);
    let verified = block_on(fixture.archive.verify(&fixture.generation(), Scope::All));
    assert_eq!(verified.unwrap().hash_revision, None);

    let hash = block_on(fixture.restore(RecoveryPoint::Latest).unwrap().hash_kv(4)).unwrap().hash;
    fixture.next.hashes.push(CompactionHash { revision: 4, compact_revision: 4, hash });
    fixture.extend_to(5);
    let verified = block_on(fixture.archive.verify(&fixture.generation(), Scope::All));
    assert_eq!(verified.unwrap().hash_revision, Some(4));

    // The hash of revision 4 is wrong for revision 5.
    fixture.next.hashes.push(CompactionHash { revision: 5, compact_revision: 4, hash });
    fixture.extend_to(6);
    let verified = block_on(fixture.archive.verify(&fixture.generation(), Scope::All));
    assert!(matches!(verified, Err(Error::HashMismatch { .. })));
}

#[test]
fn directory_store_rejects_second_writer() {
    let fixture = Fixture::up_to(1);
    let second = block_on(Directory::writable(Arc::new(fixture.disk.clone()), Path::new(DIR)));
    assert_eq!(second.err().map(|error| error.kind()), Some(ErrorKind::WouldBlock));
}

#[test]
fn file_can_be_rewritten_only_with_the_same_contents() {
    let fixture = Fixture::up_to(1);

    fixture.write(Name::Writer(1), vec![1]);
    fixture.write(Name::Writer(1), vec![1]);
    let rewritten = block_on(fixture.archive.write(Name::Writer(1), vec![2]));
    assert!(matches!(rewritten, Err(Error::Corrupt(_))), "{rewritten:?}");
    assert_eq!(block_on(fixture.archive.read(Name::Writer(1))).unwrap(), vec![1]);
}

#[test]
fn files_are_compressed_and_uncompressed_files_stay_usable() {
    let fixture = Fixture::up_to(1);
    let name = Name::Writer(1);
    let path = Path::new(DIR).join(name.to_string());
    let payload = b"value".repeat(1000);

    fixture.write(name, payload.clone());
    assert!(fixture.disk.contents(&path).unwrap().len() < payload.len() / 10);
    assert_eq!(block_on(fixture.archive.read(name)).unwrap(), payload);

    // Replace the file with one in the uncompressed format, version 1.
    let mut old = [&payload[..], b"detcdar\x01"].concat();
    old.extend(crc32c::crc32c(&[b"000001.writer", &old[..]].concat()).to_le_bytes());
    fixture.disk.set_contents(&path, old);
    assert_eq!(block_on(fixture.archive.read(name)).unwrap(), payload);

    // Simulate a merge being repeated after an upgrade.
    fixture.write(name, payload);
}

#[test]
fn file_with_maximum_compression_is_readable() {
    let fixture = Fixture::up_to(1);
    let name = Name::Writer(1);
    let zeros = vec![0; 4 << 20];
    fixture.write(name, zeros.clone());
    assert_eq!(block_on(fixture.archive.read(name)).unwrap(), zeros);
}

#[test]
fn file_with_overstated_length_is_corrupt() {
    let fixture = Fixture::up_to(1);
    let name = Name::Writer(1);

    // The block is one literal byte.
    for claimed in [u32::MAX, 2] {
        let mut file = [&claimed.to_le_bytes()[..], b"\x10a", b"detcdar\x02"].concat();
        file.extend(crc32c::crc32c(&[b"000001.writer", &file[..]].concat()).to_le_bytes());
        fixture.disk.set_contents(&Path::new(DIR).join(name.to_string()), file);
        assert!(matches!(block_on(fixture.archive.read(name)), Err(Error::Corrupt(_))));
    }
}

#[test]
fn name_with_out_of_range_number_is_ignored() {
    let fixture = Fixture::up_to(2);
    let base = fixture.generation().bases[0];
    for name in [
        Name::Writer(i64::MAX),
        Name::Base(BaseName { size_bytes: i64::MAX, ..base }),
        Name::Base(BaseName { revision: i64::MAX, ..base }),
        Name::Head(fixture.id, Position { uptime_ms: i64::MAX, ..fixture.end }),
    ] {
        assert_eq!(Name::parse(&name.to_string()), None);
    }

    // Revisions may exceed `NUMBER_MAX`, because a restore can bump them.
    let bumped = Name::Base(BaseName { revision: 1 << 62, ..base });
    assert_eq!(Name::parse(&bumped.to_string()), Some(bumped));
}

#[test]
fn segment_with_out_of_range_revision_is_corrupt() {
    let mut fixture = Fixture::up_to(2);
    fixture.next.marks[0].revision = i64::MIN;
    fixture.extend_to(3);
    assert!(matches!(fixture.snapshot(RecoveryPoint::Latest), Err(Error::Corrupt(_))));
}

#[test]
fn history_lists_timestamped_changes_once_and_skips_corrupt_files() {
    let mut fixture = Fixture::up_to(6);
    fixture.add_base(fixture.snapshot(RecoveryPoint::Latest).unwrap());
    fixture.extend_to(8);
    fixture.add_revision(60_000);

    // This segment holds revision 5. The scan resumes from the second base, which is compacted at
    // revision 6 and therefore cannot show that revisions 5 and 6 are complete.
    fixture.corrupt_file(Name::Segment(fixture.generation().segments[3]));

    let mut revisions = Vec::new();
    let mut visit = |position: ChangePosition, _| revisions.push(position.revision);
    let history = block_on(fixture.archive.history(&all_keys(), None, false, &mut visit)).unwrap();
    assert_eq!(revisions, [2, 3, 4, 6, 7, 8, 9]);
    assert_eq!(history.gaps, [5..=6]);
    assert!(matches!(history.defects[..], [Error::Corrupt(_)]));

    let bounds_of =
        |revision| history.time_bounds(ChangePosition { generation: Some(1), revision });

    // The marks around revision 9 are 52 seconds apart, too far to give it a time.
    assert_eq!(bounds_of(8).time(), Some(Timestamp(7000)));
    assert_eq!(bounds_of(9).time(), None);
    assert_eq!(bounds_of(9).before, Some(Timestamp(60_000)));
}

/// The number of keys in each transaction that undo uses for `count` such changes.
fn undo_txn_sizes(key: &'static str, value_bytes: usize, count: usize) -> Vec<usize> {
    let after = Some(KeyValue { value: vec![0; value_bytes].into(), ..KeyValue::default() });
    let changes = vec![Change { key: key.into(), before: None, after }; count];
    undo::batches(&changes).iter().map(|batch| batch.len()).collect()
}

#[test]
fn undo_txn_has_at_most_128_keys() {
    assert_eq!(undo_txn_sizes("a", /* value_bytes */ 1, /* count */ 130), [128, 2]);
}

#[test]
fn undo_txn_has_at_most_one_mebibyte() {
    assert_eq!(undo_txn_sizes("a", /* value_bytes */ 400_000, /* count */ 3), [2, 1]);
}

#[test]
fn undo_writes_each_kubernetes_object_in_its_own_txn() {
    assert_eq!(undo_txn_sizes("/registry/a", /* value_bytes */ 1, /* count */ 2), [1, 1]);
}

/// Compiles only if the simulator can spawn these futures.
fn _futures_are_send(
    archiver: Archiver,
    archive: Archive,
    mut client: detcd_client::Client,
    options: UndoOptions,
) -> impl Future<Output = Result<()>> + Send {
    Box::pin(async move {
        let target = archive.locate(RecoveryPoint::Latest, None).await?;
        archive.restore(&target, &mut |_| Ok(())).await?;
        archive.verify(&target.generation, Scope::All).await?;
        let source = Source::Archive(archive);
        Undo::plan(&mut client, &source, &options).await?.apply(&mut client, drop).await?;
        archiver.run().await
    })
}
