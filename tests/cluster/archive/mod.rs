//! Tests continuous backup, restore and undo with real processes.
//!
//! The *target* is the directory or bucket that holds an archive: base snapshots (*bases*) and
//! *segments* containing the subsequent revisions. A *generation* is an unbroken revision sequence.
//!
//! The ignored tests need third-party tools, which `cargo xtask nightly archive` fetches:
//! SeaweedFS's `weed` on the `PATH`, and etcd.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `DETCD_PROGRAM` | Server to archive instead of this build, such as etcd |
//! | `DETCD_ETCD` | etcd binary for booting restored snapshots; `etcdutl` must be next to it |

mod auth;
mod continuity;
mod faults;
mod health;
mod history;
mod kills;
mod large;
mod mock_bucket;
mod mount;
mod output;
mod recovery;
mod restore;
mod s3;
mod seaweed;
mod testbed;
mod undo;
mod verify;
