//! TLS and Unix socket tests, using real processes on loopback and generated certificates.

mod ca;
mod chains;
mod dates;
mod files;
mod fuzz_input;
mod fuzzed;
mod issuer;
mod listeners;
mod members;
mod peer_port;
mod reload;
mod users;
