//! The steps of a migration, applied to a state machine.

use super::*;
use crate::alarm::Alarms;
use crate::apply::buckets::{decode_record, record_key};
use crate::apply::request;
use crate::auth::identity::Identity;
use crate::lease::Lessor;
use crate::membership::Members;
use crate::migration::IS_A_COPY;
use crate::mvcc::{Restored, Revision, Store};
use detcd_proto::etcdserverpb::{CompactionRequest, PutRequest};
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::raftpb::{ClusterVersion, CopiedRecord, ImportEnd, MigrationPhase};
use detcd_raft::{Entry, EntryKind};

struct Log(StateMachine);

impl Log {
    /// Two members that have imported an empty source.
    fn following() -> Log {
        let member = |name: &str| (name.to_string(), vec![format!("http://{name}:1")]);
        let members = Members::bootstrap(&[member("a"), member("b")], "t");
        let mut log =
            Log(StateMachine::new(Store::new(), Lessor::new(1), members, Alarms::default()));
        log.step(Step::Begin(7)).expect("it is empty");
        log.step(Step::Imported(ImportEnd { revision: 1, compact_revision: -1 })).expect("a step");
        log
    }

    fn apply(&mut self, op: Op) -> Result<()> {
        let index = self.0.applied().index + 1;
        let data = request::encode(index, &Identity::Server, op);
        let entry = Entry { index, term: 1, kind: EntryKind::Normal, data };
        self.0.apply(&entry, Duration::ZERO).result.map(drop)
    }

    fn step(&mut self, step: Step) -> Result<()> {
        let epoch = self.0.migration.get().map_or(0, |state| state.epoch);
        self.apply(Op::Migration(MigrationStep { epoch, step: Some(step) }))
    }

    fn enter(&mut self, phase: MigrationPhase) -> Result<()> {
        self.step(Step::Enter(PhaseChange { phase: phase.into(), result: None }))
    }

    /// Copies puts of one key, each with its revision and its version.
    fn copy(&mut self, after: i64, puts: &[(i64, i64)]) -> Result<()> {
        let record = |&(mod_revision, version): &(i64, i64)| {
            let (key, create_revision) = ("k".into(), 2);
            let kv = KeyValue { key, create_revision, mod_revision, version, ..Default::default() };
            CopiedRecord { kv: Some(kv), sub: 0 }
        };
        let records = puts.iter().map(record).collect();
        self.step(Step::Records(CopiedRecords { after, is_import: false, records }))
    }

    fn put(&mut self) -> Result<()> {
        self.apply(Op::Put(PutRequest { key: "k".into(), ..Default::default() }))
    }
}

#[test]
fn records_must_continue_the_copy() {
    let mut log = Log::following();
    log.copy(1, &[(2, 1), (3, 2)]).expect("they follow");
    for (after, puts) in [(1, [(2, 1)]), (3, [(3, 2)]), (3, [(5, 3)])] {
        assert!(log.copy(after, &puts).is_err(), "{puts:?} after {after}");
    }
    assert_eq!(log.0.store.revision(), 3);
    log.copy(3, &[(4, 7)]).expect("it is written as it is");
    assert!(log.0.migration.get().is_some_and(|state| state.divergence.contains("revision 4")));
    assert_eq!(log.enter(Closing), Err(OUT_OF_DATE));
}

#[test]
fn only_a_cluster_whose_members_have_all_closed_serves() {
    let mut log = Log::following();
    let ids: Vec<u64> = log.0.members.iter().map(|member| member.id).collect();
    log.step(Step::Confirm(ids[1])).expect("a step");
    log.enter(Closing).expect("the copy is whole");
    log.step(Step::Confirm(ids[0])).expect("a step");
    let late = MigrationStep { epoch: 1, step: Some(Step::Confirm(ids[1])) };
    assert_eq!(log.apply(Op::Migration(late)), Err(OUT_OF_DATE));
    assert_eq!((log.enter(Serving), log.put()), (Err(OUT_OF_DATE), Err(IS_A_COPY)));
    log.step(Step::Confirm(ids[1])).expect("a step");
    assert_eq!((log.enter(Serving), log.put()), (Ok(()), Ok(())));

    assert!(log.copy(2, &[(3, 2)]).is_err(), "a late copy");
    assert!(log.apply(Op::Compaction(CompactionRequest { revision: 2, physical: false })).is_err());
    assert_eq!((log.enter(Returning), log.put()), (Ok(()), Err(IS_A_COPY)));
    assert_eq!(log.enter(Following), Err(OUT_OF_DATE), "revision 2 is not written back");
    assert_eq!((log.step(Step::Written(2)), log.enter(Following)), (Ok(()), Ok(())));
}

#[test]
fn the_record_of_a_raised_revision_counts_in_the_hash_as_in_etcd() {
    let (key, length) = record_key(Revision::new(1000, 0), false);
    let record = decode_record(&key[..length], &Default::default()).expect("etcd writes it");
    let restored = Restored { revision: 1000, compact_revision: 1000 };
    let expected = crc32c::crc32c(&[b"key", &key[..length]].concat());
    let store = Store::restore([record].into_iter(), restored);
    assert_eq!(store.hash_kv(0), Ok((expected, 1000, 1000)));
}

#[test]
fn a_key_that_was_copied_before_an_upgrade_gets_its_negative_lease() {
    let mut log = Log::following();
    let kv = KeyValue {
        key: "k".into(),
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        lease: -1,
        ..Default::default()
    };
    let records = vec![CopiedRecord { kv: Some(kv), sub: 0 }];
    log.step(Step::Records(CopiedRecords { after: 1, is_import: false, records })).expect("a step");
    assert!(!log.0.lessor.exists(-1), "a member of an earlier version would differ");

    let feature_version = operations::NEGATIVE_LEASE_IDS;
    let raise = ClusterVersion { feature_version, ..Default::default() };
    log.apply(Op::ClusterVersion(raise)).expect("a new feature version");
    assert_eq!(Vec::from_iter(log.0.lessor.keys(-1).cloned()), ["k"]);
}

#[test]
fn a_retired_cluster_never_serves_again() {
    let retire = Step::Command(MigrationCommand::Retire.into());
    let mut log = Log::following();
    assert!(log.step(retire.clone()).is_err(), "the source has newer data");

    log.enter(Closing).expect("the copy is whole");
    for id in Vec::from_iter(log.0.members.iter().map(|member| member.id)) {
        log.step(Step::Confirm(id)).expect("a step");
    }
    log.enter(Serving).expect("all have closed");
    log.step(retire.clone()).expect("it serves");
    log.step(retire).expect("it can be repeated");

    for phase in [Following, Closing, Serving, Returning, Finished] {
        assert_eq!(log.enter(phase), Err(OUT_OF_DATE));
    }
    assert_eq!(log.put(), Err(crate::migration::IS_RETIRED));
}
