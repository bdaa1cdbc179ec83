//! A real nginx in front of a member, and the test of the gateway's streams through it.

use crate::settings;
use harness::{Cluster, free_ports, retry, scratch_dir};
use libtest_mimic::Failed;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;
use tokio_tungstenite::tungstenite::{self, Message};

/// Every step takes less time, unless it hangs.
const LIMIT: Duration = Duration::from_secs(10);

/// A running nginx. Dropping it ends the process, and removes its directory.
pub(crate) struct Nginx {
    /// Its host and port.
    pub(crate) address: String,
    process: Child,
    dir: PathBuf,
}

impl Nginx {
    /// Starts it with these directives of the `http` block, in which `ADDRESS` stands for its own.
    pub(crate) fn start(binary: &Path, directives: &str) -> io::Result<Nginx> {
        let dir = scratch_dir("nginx")?;
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let directives = directives.replace("ADDRESS", &address);
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let paths = paths.map(|name| format!("{name}_temp_path {name};")).concat();
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{ worker_connections 2048; }}
             http {{ {paths} access_log off; {directives} }}"
        );
        fs::write(dir.join("nginx.conf"), config)?;

        let mut command = Command::new(binary);
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(&dir);
        let nginx = Nginx { address, process: command.spawn()?, dir };

        retry(LIMIT, || nginx.connect())?;
        Ok(nginx)
    }

    fn connect(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(LIMIT))?;
        Ok(stream)
    }

    fn post(&self, path: &str, body: &str) -> io::Result<BufReader<TcpStream>> {
        let mut stream = self.connect()?;
        let headers = format!("Host: nginx\r\nContent-Length: {}\r\n", body.len());
        write!(stream, "POST {path} HTTP/1.1\r\n{headers}\r\n{body}")?;
        Ok(BufReader::new(stream))
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
        drop(fs::remove_dir_all(&self.dir));
    }
}

/// A short event reaches its watchers, although nginx by default waits until a buffer is full.
pub(crate) fn gateway_streams() -> Result<(), Failed> {
    const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;

    // The second location has what nginx's manual asks for any WebSocket.
    let cluster = Cluster::start(&settings::server(), 1, &[])?;
    let member = &cluster.members[0].client_url;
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

    let mut lines = nginx.post("/v3/watch", WATCH)?;
    read_until(&mut lines, "created")?;
    let (mut websocket, _) = tungstenite::client("ws://nginx/ws/v3/watch", nginx.connect()?)?;
    websocket.send(Message::text(WATCH))?;
    assert!(websocket.read()?.to_text()?.contains("created"));

    let mut put = nginx.post("/v3/kv/put", r#"{"key":"YQ==","value":"bmV3"}"#)?;
    read_until(&mut put, "200 OK")?;
    read_until(&mut lines, "bmV3")?;
    assert!(websocket.read()?.to_text()?.contains("bmV3"));
    Ok(())
}

fn read_until(response: &mut impl BufRead, text: &str) -> io::Result<()> {
    if response.lines().map_while(Result::ok).any(|line| line.contains(text)) {
        return Ok(());
    }
    Err(io::Error::other(format!("no line with {text:?} came through nginx")))
}
