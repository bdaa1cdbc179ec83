//! Generates the manual's screenshots from real runs using Chromium: `top` on a healthy cluster and
//! during an outage, timelines of that outage and a simulated one, and the live page.
//!
//! Output goes to `target/screenshots`. `REWRITE=1` copies the manual's images to `docs/images`.

mod chromium;
mod screen;

use crate::support::settings;
use anyhow::{Context, Result};
use chromium::Size;
use detcd_client::{Client, Config};
use detcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use harness::simulator::simulator;
use harness::terminal::Terminal;
use harness::{Cluster, Run, detcdctl, detcdutl, faults, metrics, scratch_dir};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{fs, thread};
use tokio::runtime::Runtime;

const INCIDENT: &str = "no-leader-majority-down";
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const ROWS: u16 = 24;
/// Long enough to fill the charts of a narrow screen.
const HEALTHY_TIME: Duration = Duration::from_secs(30);
/// Prefixes of `top`'s summary line.
const HEALTHY_SUMMARY: &str = "3 of 3 members responding, led by";
const OUTAGE_SUMMARY: &str = "1 of 3 members responding, no leader";

/// A client that writes and reads keys with one prefix.
struct Load {
    prefix: &'static str,
    pause_ms: u64,
}

const LOADS: [Load; 4] = [
    Load { prefix: "/registry/leases/kube-node-lease/node-", pause_ms: 15 },
    Load { prefix: "/registry/pods/default/web-", pause_ms: 40 },
    Load { prefix: "/registry/events/default/web-", pause_ms: 90 },
    Load { prefix: "/service/orders/members/db-", pause_ms: 400 },
];

/// Captures a real cluster as it loses two of its three members and recovers.
pub(crate) fn real() -> Result<()> {
    let mut cluster = Cluster::prepare(&settings::server(), 3, &[])?;
    start_members(&mut cluster)?;
    let runtime = Runtime::new()?;
    for load in LOADS {
        runtime.spawn(load.run(cluster.endpoints()));
    }

    let endpoint = &cluster.members[0].client_url;
    let top = format!("{} --endpoints {endpoint} top", harness::binary("detcdctl"));
    let narrow = Terminal::start(&top, 80, ROWS)?;
    let wide = Terminal::start(&top, 160, ROWS)?;

    thread::sleep(HEALTHY_TIME);
    let mut screens = vec![
        ("top", wait_for_screen(&narrow, HEALTHY_SUMMARY)),
        ("top-wide", wait_for_screen(&wide, HEALTHY_SUMMARY)),
    ];

    for index in [0, 1] {
        cluster.kill(index)?;
        thread::sleep(Duration::from_secs(7));
    }
    screens.push(("top-outage", wait_for_screen(&narrow, OUTAGE_SUMMARY)));
    screens.push(("top-wide-outage", wait_for_screen(&wide, OUTAGE_SUMMARY)));

    for index in [0, 1] {
        cluster.spawn(index)?;
    }
    wait_for_screen(&narrow, HEALTHY_SUMMARY);
    thread::sleep(Duration::from_secs(5));

    let timeline = chromium::output_path("outage", "html")?;
    detcdutl()
        .arg("timeline")
        .args(cluster.members.iter().map(|member| &member.dir))
        .arg("--page")
        .arg(&timeline)
        .stdin(Stdio::null())
        .try_run_ok()?;
    drop(runtime);
    drop(cluster);

    chromium::screenshot_file(&timeline, "outage", Size { width: 1280, height: 560 })?;
    for (name, screen) in screens {
        screen::screenshot(&screen, name)?;
    }
    Ok(())
}

/// Captures the live page in light, dark, wide and narrow variants while both followers' disks
/// stall without a leader change.
pub(crate) fn live() -> Result<()> {
    let dir = scratch_dir("live")?;
    let library = faults::library(&dir)?;
    let mut cluster = Cluster::prepare(&settings::server(), 3, &[])?;

    // A member's fsyncs hang while its file exists.
    let hang_files = [0, 1, 2].map(|index| dir.join(format!("hang-{index}")));
    for (member, file) in cluster.members.iter_mut().zip(&hang_files) {
        let fault = format!("SYNC_HANGS_WHILE={}", file.display());
        member.launcher = faults::launcher(&library, &fault);
    }
    start_members(&mut cluster)?;

    let runtime = Runtime::new()?;
    let load = Load { prefix: "/registry/pods/web-", pause_ms: 100 };
    runtime.spawn(load.run(cluster.endpoints()));

    let mut command = detcdctl(&cluster.members[0].client_url);
    let server = command.args(["timeline", "--live"]).stdout(Stdio::piped()).spawn()?;
    let mut server = scopeguard::guard(server, |mut server| {
        drop(harness::wait_or_kill(&mut server, Duration::ZERO));
    });
    let mut line = String::new();
    BufReader::new(server.stdout.take().context("no stdout")?).read_line(&mut line)?;
    let page = line.split(' ').find(|word| word.starts_with("http://")).context("no URL")?;

    thread::sleep(HEALTHY_TIME / 2);
    for (member, file) in cluster.members.iter().zip(&hang_files) {
        if metrics::value(&member.client_url, "etcd_server_is_leader")? == 0.0 {
            fs::write(file, "")?;
        }
    }
    thread::sleep(HEALTHY_TIME / 2);

    for (name, theme) in [("live", "light"), ("live-dark", "dark")] {
        let url = format!("{page}#theme={theme}");
        chromium::screenshot(&url, name, Size { width: 1280, height: 1000 })?;
        chromium::screenshot(&url, &format!("{name}-narrow"), Size { width: 500, height: 1500 })?;
    }
    Ok(fs::remove_dir_all(dir)?)
}

/// Captures the timeline shown in the README.
pub(crate) fn simulated() -> Result<()> {
    let replay = ["replay", &format!("incidents/{INCIDENT}")];
    simulator(Path::new("."), &replay).stdin(Stdio::null()).try_run_ok()?;

    let page = format!("target/timelines/{INCIDENT}.html");
    chromium::screenshot_file(Path::new(&page), "timeline", Size { width: 1280, height: 800 })
}

/// Starts the members with the names used in the tutorials and waits until they are ready.
fn start_members(cluster: &mut Cluster) -> Result<()> {
    for (index, member) in cluster.members.iter_mut().enumerate() {
        member.name = format!("m{}", index + 1);
    }

    for index in 0..cluster.members.len() {
        cluster.spawn(index)?;
    }
    for index in 0..cluster.members.len() {
        cluster.wait_ready(index, READY_TIMEOUT)?;
    }
    Ok(())
}

fn wait_for_screen(top: &Terminal, summary: &str) -> vt100::Screen {
    top.wait_for(|screen| screen.starts_with(summary), || {});
    top.screen()
}

impl Load {
    /// Writes and reads keys forever. Errors are expected.
    async fn run(self, endpoints: Vec<String>) {
        let config = Config { endpoints, ..Config::default() };
        let mut client = Client::connect(config).await.expect("client should connect");

        let begin = Instant::now();
        for number in 0..u32::MAX {
            let key = bytes::Bytes::from(format!("{}{}", self.prefix, number % 50));
            let value = vec![7; 900].into();
            let put = PutRequest { key: key.clone(), value, ..Default::default() };
            let get = RangeRequest { key, ..Default::default() };

            // Two of three writes are followed by a read.
            let mut has_failed = client.call(put).await.is_err();
            if !has_failed && number % 3 > 0 {
                has_failed = client.call(get).await.is_err();
            }
            if has_failed {
                client.reconnect().await;
            }

            // The load comes in waves, so that the charts are not flat.
            let wave = 1.0 + (begin.elapsed().as_secs_f64() / 3.0).sin() / 2.0;
            tokio::time::sleep(Duration::from_millis(self.pause_ms).mul_f64(wave)).await;
        }
    }
}
