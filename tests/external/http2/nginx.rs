//! A real nginx in front of a member.

use harness::{free_ports, retry, scratch_dir};
use std::fs;
use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

/// Only a hung step should reach this timeout.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// A running nginx. Dropping it kills the process and removes its directory.
pub(crate) struct Nginx {
    /// The listen address as `HOST:PORT`.
    pub(crate) address: String,
    process: Child,
    dir: PathBuf,
}

impl Nginx {
    /// Starts nginx with `directives` in its `http` block. `ADDRESS` expands to the listen address.
    pub(crate) fn start(binary: &Path, directives: &str) -> io::Result<Nginx> {
        let dir = scratch_dir("nginx")?;
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let directives = directives.replace("ADDRESS", &address);

        // By default, nginx keeps these files in directories that only root can write.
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

        retry(TIMEOUT, || nginx.connect())?;
        Ok(nginx)
    }

    pub(super) fn connect(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(stream)
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
        drop(fs::remove_dir_all(&self.dir));
    }
}
