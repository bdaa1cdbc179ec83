//! Tests the JSON gateway behind nginx.

use super::nginx::{Nginx, TIMEOUT};
use crate::support::settings;
use anyhow::{Context, Result, ensure};
use harness::Cluster;
use harness::http::{Connection, Request};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{self, HandshakeError, Message};

/// Watches the key `a`. Keys and values are in base64.
const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;
const PUT: &str = r#"{"key":"YQ==","value":"bmV3"}"#;
const VALUE: &str = "bmV3";

/// Small events must reach watchers even though nginx buffers responses by default.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn streams() -> Result<()> {
    let cluster = Cluster::start(&settings::server(), 1, &[])?;
    let member = &cluster.members[0].client_url;

    // The second location uses the WebSocket configuration from nginx's manual.
    let directives = format!(
        "server {{
           listen ADDRESS;
           location / {{ proxy_pass {member}; }}
           location /ws/ {{
             proxy_pass {member}/; proxy_http_version 1.1;
             proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;
           }}
         }}"
    );
    let nginx = Nginx::start(&settings::tool("DETCD_NGINX")?, &directives)?;

    let mut watch = Connection::open(&nginx.address).await?;
    timeout(TIMEOUT, watch.send(&Request::post(&nginx.address, "/v3/watch").body(WATCH))).await??;
    expect_line(&mut watch, "created").await?;

    let (mut websocket, _) = tungstenite::client("ws://nginx/ws/v3/watch", nginx.connect()?)?;
    websocket.send(Message::text(WATCH))?;
    assert!(websocket.read()?.to_text()?.contains("created"));

    let put = Request::post(&nginx.address, "/v3/kv/put").body(PUT).send_with_timeout(TIMEOUT)?;
    ensure!(put.status == 200, "{put:?}");

    expect_line(&mut watch, VALUE).await?;
    assert!(websocket.read()?.to_text()?.contains(VALUE));
    Ok(())
}

/// Behind the manual's nginx configuration, only pages from the proxy's own origin are served.
pub(crate) fn origins() -> Result<()> {
    let manual = std::fs::read_to_string("docs/reference/tls.md")?;
    let cors = "--cors=https://db.example:8443";
    ensure!(manual.contains(cors), "the manual should pass {cors}");
    let cluster = Cluster::start(&settings::server(), 1, &[cors])?;
    let recipe = manual.split("```nginx").nth(1).and_then(|rest| rest.split("```").next());
    let recipe = recipe.expect("the manual should have an nginx configuration");
    let location = recipe.replace("http://127.0.0.1:2379", &cluster.members[0].client_url);

    let directives = format!("server {{ listen ADDRESS; {location} }}");
    let nginx = Nginx::start(&settings::tool("DETCD_NGINX")?, &directives)?;

    // A page with the proxy's name but without TLS may be the result of DNS rebinding.
    for (origin, is_allowed) in [
        (None, true),
        (Some("http://db.example:8443"), false),
        (Some("https://db.example:8443"), true),
        (Some("https://db.example"), false),
        (Some("https://evil.example:8443"), false),
    ] {
        let mut put = Request::post(&nginx.address, "/v3/kv/put").host("db.example:8443").body(PUT);
        let mut watch = "ws://db.example:8443/v3/watch".into_client_request()?;
        if let Some(origin) = origin {
            put = put.header("origin", origin);
            watch.headers_mut().insert("origin", origin.parse()?);
        }

        let watch_status = match tungstenite::client(watch, nginx.connect()?) {
            Ok((_, response)) => response.status(),
            Err(HandshakeError::Failure(tungstenite::Error::Http(response))) => response.status(),
            Err(error) => return Err(error.into()),
        };
        let statuses = (put.send()?.status, watch_status.as_u16());
        let expected = if is_allowed { (200, 101) } else { (403, 403) };
        ensure!(statuses == expected, "{origin:?} gives {statuses:?}");
    }
    Ok(())
}

/// Checks that the next line of a JSON stream contains `text`.
async fn expect_line(stream: &mut Connection, text: &str) -> Result<()> {
    let line = timeout(TIMEOUT, stream.read_line()).await.context("no line came through nginx")?;
    let line = String::from_utf8(line?)?;
    ensure!(line.contains(text), "no {text} in {line}");
    Ok(())
}
