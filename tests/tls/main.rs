//! Tests of TLS and of unix sockets, with real processes on loopback and certificates made here.

mod ca;
mod chains;
mod files;
mod fuzz_input;
mod fuzzed;
mod issuer;
mod listeners;
mod members;
mod peer_port;
mod reload;
mod users;
