//! A web page cannot use a member, whether from its own origin or through DNS rebinding.

use crate::security::client::{Client, base64};
use crate::security::members::start;
use futures::future::join_all;
use harness::http::{Connection, Request};
use serde_json::json;

/// Sends an HTTP/1.1 request with this `Host` header, and returns the status of the response.
async fn status(url: &str, host: &str, route: &str, content_type: &str, body: &str) -> u16 {
    let (method, path) = route.split_once(' ').unwrap();
    let request = Request::new(method, url, path).host(host).header("content-type", content_type);
    request.body(body).send_async().await.unwrap().status
}

/// A request whose `Host` is not in `--host-whitelist` gets status 421 on the client, peer and
/// metrics ports, and writes nothing.
#[tokio::test]
async fn unlisted_host_is_rejected_on_every_route_of_every_port() {
    let metrics = format!("http://127.0.0.1:{}", harness::free_ports(1).unwrap()[0]);
    let cluster = start(1, &["--host-whitelist=good", &format!("--listen-metrics-urls={metrics}")]);
    let (clients, peers) = &cluster.addresses()[0];

    // A gRPC frame with a put of the key `k`.
    let put = "\0\0\0\0\x03\x0a\x01k";
    for url in [clients, peers, &metrics] {
        for (route, content_type, body) in [
            ("POST /etcdserverpb.KV/Put", "application/grpc", put),
            ("POST /etcdserverpb.KV/Put", "application/grpc-web", put),
            ("POST /detcd.raft.Peer/Info", "application/grpc", "\0\0\0\0\0"),
            ("POST /v3/kv/put", "application/json", r#"{"key":"aw=="}"#),
            ("GET /members", "text/plain", ""),
            ("GET /metrics", "text/plain", ""),
        ] {
            assert_eq!(
                status(url, "evil", route, content_type, body).await,
                421,
                "{url} {route} {content_type}"
            );
        }
        assert_eq!(status(url, "good", "GET /version", "text/plain", "").await, 200);
    }

    // Probes use an address instead of a name.
    assert_eq!(status(&metrics, "10.0.0.1:1", "GET /livez", "text/plain", "").await, 200);

    // gRPC requires HTTP/2, regardless of the host whitelist.
    assert_eq!(
        status(clients, "good", "POST /etcdserverpb.KV/Put", "application/grpc", put).await,
        404
    );
    assert!(Client::new(clients).ok("Range", json!({"key": base64("k")})).await["kvs"].is_null());
}

#[tokio::test]
async fn cross_origin_json_requests_are_rejected_by_default() {
    let cluster = start(1, &["--host-whitelist=db.example,127.0.0.1"]);
    let url = &cluster.endpoints()[0];
    let client = Client::new(url);
    client.put("k", "v").await;

    // A browser sends this content type without a preflight request.
    let send = |method: &str, path: &str, origin: &str| {
        let request = Request::new(method, url, path).host("db.example").header("origin", origin);
        request.header("content-type", "text/plain").body(r#"{"key":"aw=="}"#).send().unwrap()
    };

    for origin in ["http://evil.example", "http://db.example:8080", "http://db.example.a", "null"] {
        for path in ["/v3/kv/range", "/v3/kv/deleterange", "/v3beta/kv/deleterange"] {
            assert_eq!(send("POST", path, origin).status, 403, "{origin} {path}");
        }
        for (method, path) in [("OPTIONS", "/v3/kv/range"), ("GET", "/metrics")] {
            assert!(!send(method, path, origin).head.contains("access-control"), "{path}");
        }
    }
    assert!(client.ok("Range", json!({"key": base64("k")})).await["kvs"].is_array());

    for origin in ["http://db.example", "https://db.example", "https://DB.example:443"] {
        assert_eq!(send("POST", "/v3/kv/range", origin).status, 200, "{origin}");
    }
}

/// A page whose name resolves to the member sends matching `Host` and `Origin` headers.
#[tokio::test]
async fn page_with_an_unknown_name_cannot_use_a_plaintext_port() {
    let advertised = "--advertise-client-urls=http://db.example:1";
    let cluster = start(1, &[advertised, "--cors=http://proxy.example:8080"]);
    let url = &cluster.endpoints()[0];
    let client = Client::new(url);
    client.put("k", "v").await;

    let statuses = |host: &str, path: &str| {
        let from_page =
            |request: Request| request.host(host).header("origin", &format!("http://{host}"));
        let post = from_page(Request::post(url, path)).body(r#"{"key":"aw=="}"#);
        let upgrade = from_page(Request::get(url, "/v3/watch"))
            .header("connection", "upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-version", "13")
            .header("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==");
        [post, upgrade].map(|request| async move {
            let mut connection = Connection::open(url).await.unwrap();
            connection.send(&request).await.unwrap().status
        })
    };

    for host in
        ["evil.example:2379", "localhost.evil.example", "127.0.0.1.example", "proxy.example"]
    {
        for path in ["/v3/kv/range", "/v3/kv/deleterange", "/v3beta/kv/deleterange"] {
            assert_eq!(join_all(statuses(host, path)).await, [403, 403], "{host} {path}");
        }
    }
    assert!(client.ok("Range", json!({"key": base64("k")})).await["kvs"].is_array());

    for host in ["10.0.0.1:1", "[::1]:1", "localhost:1", "DB.example:2", "proxy.example:8080"] {
        assert_eq!(join_all(statuses(host, "/v3/kv/range")).await, [200, 101], "{host}");
    }

    // Programs send no `Origin`, and may use any name.
    assert_eq!(
        status(url, "any.example", "POST /v3/kv/range", "text/plain", r#"{"key":"aw=="}"#).await,
        200
    );
}

#[test]
fn cors_flag_allows_cross_origin_json_requests() {
    for (cors, other_status) in [("*", 200), ("http://good.example", 403)] {
        let cluster = start(1, &[&format!("--cors={cors}")]);
        let send = |origin| {
            let request = Request::post(&cluster.endpoints()[0], "/v3/kv/range");
            request.header("origin", origin).body(r#"{"key":"aw=="}"#).send().unwrap()
        };

        let allowed = send("http://good.example");
        assert_eq!(allowed.status, 200);
        assert!(allowed.head.contains(&format!("access-control-allow-origin: {cors}")));
        assert_eq!(send("http://other.example").status, other_status);
    }
}
