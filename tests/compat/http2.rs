//! Foreign implementations of HTTP/2 against ours: a conformance suite, two clients and a proxy.
//! Each of them checks the responses itself.

use crate::nginx::Nginx;
use crate::settings::{self, tool};
use crate::{Outcome, text};
use harness::Cluster;
use harness::certificates::Certificates;
use std::process::Command;

/// All but `http2/3.5/2`: after an invalid preface, a port that also speaks HTTP/1 responds in it.
const SECTIONS: &str = "generic hpack http2/3.5/1 http2/4 http2/5 http2/6 http2/7 http2/8";

/// It reads the body of a POST first. An earlier response would race with the cases about bodies.
const PATH: &str = "/v3/kv/range";

/// Runs h2spec, with TLS and without.
pub(crate) fn h2spec() -> Outcome {
    let (h2spec, certificates) = (tool("DETCD_H2SPEC")?, Certificates::new().map_err(text)?);
    let secure = certificates.start(&settings::server(), 1, false).map_err(text)?;
    for (cluster, flags) in [(member()?, &[][..]), (secure, &["--tls", "--insecure"])] {
        let address = address(&cluster);
        let (host, port) = address.split_once(':').expect("it has a port");
        let target = ["--host", host, "--port", port, "--path", PATH, "--timeout", "10"];
        run(Command::new(&h2spec).args(target).args(flags).args(SECTIONS.split(' ')))?;
    }
    Ok(())
}

/// Runs grpc-java with both of its transports.
pub(crate) fn java() -> Outcome {
    let (jars, cluster) = (tool("DETCD_JARS")?.join("*"), member()?);
    for transport in ["okhttp", "netty"] {
        let words = ["tests/compat/java/Client.java", transport, &address(&cluster)];
        run(Command::new("java").arg("-cp").arg(&jars).args(words))?;
    }
    Ok(())
}

/// Runs @grpc/grpc-js.
pub(crate) fn node() -> Outcome {
    let cluster = member()?;
    node_client(&address(&cluster))
}

/// Runs the same client through nginx, which reuses its connections to the member.
pub(crate) fn nginx() -> Outcome {
    let cluster = member()?;
    let member = address(&cluster);
    let directives = format!(
        "client_max_body_size 0;
         upstream member {{ server {member}; keepalive 16; }}
         server {{ listen ADDRESS http2; location / {{ grpc_pass grpc://member; }} }}"
    );
    let nginx = Nginx::start(&tool("DETCD_NGINX")?, &directives).map_err(text)?;
    node_client(&nginx.address)
}

fn node_client(address: &str) -> Outcome {
    let modules = tool("DETCD_NODE_MODULES")?;
    run(Command::new("node")
        .args(["tests/compat/node/client.js", address])
        .env("NODE_PATH", modules))
}

fn member() -> Outcome<Cluster> {
    Cluster::start(&settings::server(), 1, &[]).map_err(text)
}

/// The host and the port for clients.
fn address(cluster: &Cluster) -> String {
    cluster.members[0].client_url.split_once("://").expect("it is a URL").1.to_string()
}

fn run(command: &mut Command) -> Outcome {
    let status = command.status().map_err(|error| format!("{command:?}: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("{command:?}: {status}")) }
}
