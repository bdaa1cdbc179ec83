//! The members of a cluster: their machines and processes, and the links between them.

pub mod cluster;
pub mod copies;
pub mod kubernetes;
pub mod process;
pub mod restore;
pub mod waiting;
pub mod work;
