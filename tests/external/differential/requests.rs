//! Compares the responses to random requests of the KV and Lease services.

use super::server::{Response, Server, Servers};
use crate::support::settings;
use kv_model::calls::Request;
use kv_model::generator::Generator;
use std::collections::BTreeMap;
use std::time::Instant;
use tonic::Code;

/// After this many differences, the states have diverged too far for further comparison.
const DIFFERENCES_MAX: usize = 5;
/// Longer requests and responses are truncated when printed.
const PRINTED_LENGTH_MAX: usize = 1500;

/// Sends all requests sequentially to both servers and returns the number of differences.
pub(super) async fn compare(seed: u64, servers: &Servers) -> usize {
    let request_count: u64 = settings::value("DETCD_REQUESTS", 20_000);
    let mut generator = Generator::with_edge_cases(seed);
    let mut counts_by_label: BTreeMap<String, u64> = BTreeMap::new();
    let mut differences = 0;
    let mut sent = 0;

    let begin = Instant::now();
    while sent < request_count && differences < DIFFERENCES_MAX {
        let call = generator.any_request();
        sent += 1;

        if sent % 100 == 0
            && let Some(invalid) = generator.with_unknown_enum(&call)
            && !rejects_unknown_enum(&servers.detcd, &invalid).await
        {
            differences += 1;
        }

        let (etcd, detcd) = servers.send(&call).await;
        generator.revision = generator.revision.max(etcd.revision);
        *counts_by_label.entry(label(&call, &etcd)).or_default() += 1;

        if etcd != detcd {
            differences += 1;
            println!("request {sent}: {}", shorten(&format!("{call:?}")));
            print_response("etcd", &etcd);
            print_response("detcd", &detcd);
        }
    }

    for (label, count) in counts_by_label {
        println!("{count:>8} {label}");
    }
    let seconds = begin.elapsed().as_secs_f64();
    println!("seed {seed}: {sent} requests in {seconds:.1} s, {differences} differences");
    differences
}

/// Sends a request with an invalid enum value to detcd only.
///
/// etcd 3.5 ignores some invalid values and crashes on a sort order combined with an unknown sort
/// target. detcd rejects them all.
async fn rejects_unknown_enum(detcd: &Server, call: &Request) -> bool {
    let response = detcd.send(call).await;
    if response.code == Code::InvalidArgument {
        return true;
    }

    println!("an unknown enum was let through: {}", shorten(&format!("{call:?}")));
    print_response("detcd", &response);
    false
}

/// The kind of call and the kind of response, for the summary table.
fn label(call: &Request, response: &Response) -> String {
    let kind = call.name();
    if response.code == Code::Ok {
        return format!("{kind}: Ok");
    }
    format!("{kind}: {:?} {}", response.code, response.text)
}

fn print_response(server: &str, response: &Response) {
    println!("  {server}: {:?} {}", response.code, shorten(&response.text));
}

fn shorten(text: &str) -> String {
    if text.len() <= PRINTED_LENGTH_MAX {
        return text.to_string();
    }
    let head: String = text.chars().take(PRINTED_LENGTH_MAX).collect();
    format!("{head}... ({} bytes)", text.len())
}
