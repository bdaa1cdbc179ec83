//! A pod of a StatefulSet whose volumes are all lost, with a mock Kubernetes API server.

use harness::certificates::Certificates;
use harness::{Cluster, Run, binary, detcdctl, eventually, skip};
use serde_json::{Value, json};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

/// Only a hung step should reach this timeout.
const TIMEOUT: Duration = Duration::from_secs(60);
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The `data` of the ConfigMap `db-cluster`, or `None` if the ConfigMap does not exist.
type Record = Arc<Mutex<Option<Value>>>;

/// Serves the StatefulSet `db`, which has one pod, until the process exits. Returns the port.
fn start_api_server(certificates: &Certificates, record: Record) -> u16 {
    let chain = vec![CertificateDer::from_pem_file(certificates.certificate()).unwrap()];
    let key = PrivateKeyDer::from_pem_file(certificates.key()).unwrap();
    let builder = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(builder.with_single_cert(chain, key).unwrap());

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let serving = std::thread::Builder::new().spawn(move || {
        for socket in listener.incoming().flatten() {
            let stream = StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), socket);
            // The member may be killed during a request.
            drop(respond(stream, &record));
        }
    });
    serving.unwrap();
    port
}

fn respond(stream: StreamOwned<ServerConnection, TcpStream>, record: &Record) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head)? > "\r\n".len() {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body)?;

    let path = head.split(' ').nth(1).unwrap_or_default();
    let name = path.rsplit('/').next().unwrap_or_default();
    let object = match (name, &mut *record.lock().unwrap()) {
        ("db", _) => json!({"kind": "StatefulSet", "spec": {"replicas": 1}}),
        ("data-db-0", _) => json!({"kind": "PersistentVolumeClaim"}),
        ("db-cluster", Some(data)) => {
            if head.starts_with("PATCH ") {
                *data = serde_json::from_slice::<Value>(&body)?["data"].take();
            }
            json!({"kind": "ConfigMap", "data": data})
        }
        _ => json!({"kind": "Status", "reason": "NotFound", "details": {"name": name}}),
    };

    let object = object.to_string();
    write!(stream.get_mut(), "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{object}", object.len())
}

#[tokio::test]
async fn pod_0_bootstraps_only_if_no_earlier_cluster_is_recorded() {
    let mount = format!("mount -t tmpfs none /var/run && mkdir -p {ACCOUNT}");
    if !Command::new("unshare").args(["-rm", "sh", "-c", &mount]).succeeds() {
        return skip("this process may not mount a file system");
    }
    let certificates = Certificates::new().unwrap();
    let record = Record::default();
    let port = start_api_server(&certificates, record.clone());

    // The member gets its service account in a private mount namespace.
    let script = format!(
        r#"{mount} && cp {} {ACCOUNT}/ca.crt &&
           echo a | tee {ACCOUNT}/token > {ACCOUNT}/namespace &&
           KUBERNETES_SERVICE_HOST=127.0.0.1 KUBERNETES_SERVICE_PORT={port} exec "$@""#,
        certificates.ca()
    );
    let url = "http://db-0.localhost:1";
    let advertised = format!("--initial-advertise-peer-urls={url}");
    let members = format!("--initial-cluster=db-0={url}");
    let flags = ["--statefulset", "--name=db-0", &advertised, &members];
    let mut cluster = Cluster::prepare(Path::new(binary("detcd")), 1, &flags).unwrap();
    cluster.members[0].launcher =
        ["unshare", "-rm", "sh", "-c", &script, "sh"].map(String::from).into();
    let endpoint = cluster.endpoints().remove(0);
    let can_put = || detcdctl(&endpoint).args(["--command-timeout=1s", "put", "k", "v"]).succeeds();
    let recorded_id = || Some(record.lock().unwrap().as_ref()?["id"].as_str()?.to_string());

    // A missing ConfigMap proves nothing.
    cluster.spawn(0).unwrap();
    cluster.wait_for_log(0, "cannot access the ConfigMap db-cluster", TIMEOUT).await;
    *record.lock().unwrap() = Some(Value::Null);
    eventually(TIMEOUT, "the first cluster runs", || can_put() && recorded_id().is_some());
    let first = recorded_id().unwrap();

    cluster.kill(0).unwrap();
    cluster.wipe(0).unwrap();
    cluster.spawn(0).unwrap();
    let reason = format!("records cluster {first}, but no volume has its data");
    cluster.wait_for_log(0, &reason, TIMEOUT).await;
    assert!(!can_put());

    // The operator chooses an empty cluster.
    *record.lock().unwrap() = Some(Value::Null);
    eventually(TIMEOUT, "a new cluster runs", || can_put() && recorded_id().is_some());
    assert_ne!(recorded_id().unwrap(), first);
}
