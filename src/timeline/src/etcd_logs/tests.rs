//! Tests the reader on logs of real etcd clusters, whose faults and downtime are known.

#[cfg(test)]
mod corpus;
#[cfg(test)]
mod examples;
#[cfg(test)]
mod excerpts;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod wrappers;
