//! Put workloads: fixed rate and maximum throughput.

use crate::connection::Connection;
use anyhow::Result;
use bytes::Bytes;
use detcd_proto::etcdserverpb::PutRequest;
use std::fs::File;
use std::io::Read;
use std::thread;
use std::time::{Duration, Instant};

const CLIENTS: usize = 10;
/// In a flood, each client has this many puts in flight.
const BATCH_PUTS: usize = 50;
const NOISE_BYTES: usize = 32 << 20;
const RUN_BYTES: usize = 32;

/// An endless sequence of puts over a set of keys.
pub(crate) struct Puts {
    key_count: usize,
    value_bytes: usize,
    noise: Bytes,
}

impl Puts {
    /// Each value size uses a distinct set of keys. Each run of random bytes in a value is repeated
    /// `repeats` times, so 1 makes the values incompressible.
    pub(crate) fn new(key_count: usize, value_bytes: usize, repeats: usize) -> Result<Puts> {
        let mut random = vec![0; (NOISE_BYTES + value_bytes).div_ceil(repeats)];
        File::open("/dev/urandom")?.read_exact(&mut random)?;

        let noise: Vec<u8> = random.chunks(RUN_BYTES).flat_map(|run| run.repeat(repeats)).collect();
        Ok(Puts { key_count, value_bytes, noise: noise.into() })
    }

    /// Sends `count` puts as fast as possible.
    pub(crate) fn flood(&self, url: &str, count: usize) -> Result<()> {
        on_each_client(|client| {
            let mut connection = Connection::open(url)?;
            for (index, number) in (client..count).step_by(CLIENTS).enumerate() {
                connection.send(&self.request(number))?;
                if index % BATCH_PUTS == 0 {
                    connection.wait()?;
                }
            }
            connection.wait()
        })?;
        Ok(())
    }

    /// Sends 1,000 puts per second, spread across the members, and returns their latencies.
    pub(crate) fn paced(&self, urls: &[String], seconds: usize) -> Result<Vec<Duration>> {
        let begin = Instant::now();
        let latencies = on_each_client(|client| {
            let mut connection = Connection::open(&urls[client % urls.len()])?;
            let mut latencies = Vec::new();
            for number in (client..seconds * 1000).step_by(CLIENTS) {
                // Latency includes delay caused by the previous put, but not timer overshoot.
                let mut due = begin + Duration::from_millis(number as u64);
                if let Some(pause) = due.checked_duration_since(Instant::now()) {
                    thread::sleep(pause);
                    due = Instant::now();
                }

                connection.send(&self.request(number))?;
                connection.wait()?;
                latencies.push(due.elapsed());
            }
            Ok(latencies)
        })?;
        Ok(latencies.concat())
    }

    fn request(&self, number: usize) -> PutRequest {
        let offset = number * self.value_bytes % NOISE_BYTES;
        PutRequest {
            key: format!("/{}/{:010}", self.value_bytes, number % self.key_count).into(),
            value: self.noise.slice(offset..offset + self.value_bytes),
            ..PutRequest::default()
        }
    }
}

/// Runs `work` on one thread per client, passing the client's index.
fn on_each_client<T: Send>(work: impl Fn(usize) -> Result<T> + Sync) -> Result<Vec<T>> {
    let work = &work;
    thread::scope(|scope| {
        let clients: Vec<_> =
            (0..CLIENTS).map(|client| scope.spawn(move || work(client))).collect();
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    })
}
