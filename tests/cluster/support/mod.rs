//! Helpers shared by the topic modules. Contains no tests.
//!
//! - [`auth`]: enables authentication.
//! - [`client`]: requests to a single member.
//! - [`disks`]: disks that hang.
//! - [`files`]: the files in a data directory.
//! - [`members`]: starts, changes and observes members.
//! - [`space`]: small file systems and alarms.
//! - [`timeouts`]: how long a test waits.
//! - [`tools`]: runs `detcdctl` and `detcdutl`.
//! - [`values`]: large values.

pub(crate) mod auth;
pub(crate) mod client;
pub(crate) mod disks;
pub(crate) mod files;
pub(crate) mod members;
pub(crate) mod space;
pub(crate) mod timeouts;
pub(crate) mod tools;
pub(crate) mod values;
