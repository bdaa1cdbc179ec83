//! Tests continuous backup, restore and undo with real processes: `cargo test --test archive`.
//!
//! The *target* is the directory or bucket of an archive. It holds *bases*, which are snapshots,
//! and *segments* with the revisions after them. A *generation* is one unbroken history of these.
//!
//! The ignored tests need foreign tools, which `cargo xtask nightly operations` fetches:
//! SeaweedFS's `weed` on the `PATH`, and etcd.
//!
//! | variable | names |
//! |---|---|
//! | `DETCD_PROGRAM` | a server to archive in the place of this build, such as etcd |
//! | `DETCD_ETCD` | an etcd that boots restored snapshots, with `etcdutl` beside it |

mod faults;
mod health;
mod history;
mod kills;
mod large;
mod mount;
mod recovery;
mod restore;
mod s3;
mod seaweed;
mod testbed;
mod undo;
mod verify;
