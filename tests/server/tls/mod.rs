//! TLS and Unix socket tests, using real processes on loopback and generated certificates.

mod ca;
mod chains;
mod dates;
mod differential;
mod established;
mod files;
mod fuzz_input;
mod fuzzed;
mod identity;
mod issuer;
mod leaked_keys;
mod listeners;
mod members;
mod mutator;
mod own_chain;
mod peer_port;
mod pem_files;
mod reload;
mod users;
