//! Makes the pictures of the manual from real runs, with Chromium: `top` on a healthy cluster and
//! in an outage, the timeline of that outage and of a simulated one, and the live page.
//!
//! They go to `target/pictures`. `REWRITE=1` copies those that the manual shows to `docs/images`.

use crate::settings::tool;
use crate::{Outcome, text};
use detcd_client::{Client, Config};
use detcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use harness::terminal::Terminal;
use harness::{Cluster, detcdctl, detcdutl, faults, free_ports, scratch_dir};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::time::sleep;

const OUTPUT: &str = "target/pictures";
const IN_MANUAL: [&str; 5] = ["live", "top", "top-outage", "outage", "timeline"];
const INCIDENT: &str = "no-leader-majority-down";
const READY_MAX: Duration = Duration::from_secs(60);
const ROWS: u16 = 24;
/// The pixels of a character.
const CELL: (u16, u16) = (9, 18);
/// Long enough to fill the charts of a narrow screen.
const HEALTHY: Duration = Duration::from_secs(30);
/// Prefixes of keys, each with the pause of its client in milliseconds.
const LOAD: [(&str, u64); 4] = [
    ("/registry/leases/kube-node-lease/node-", 15),
    ("/registry/pods/default/web-", 40),
    ("/registry/events/default/web-", 90),
    ("/service/orders/members/db-", 400),
];

/// The pictures of a real cluster that loses two of three members, and gets them back.
pub(crate) fn real() -> Outcome {
    let mut cluster = Cluster::prepare(&crate::settings::server(), 3, &[]).map_err(text)?;
    // The names of the tutorials.
    (0..3).for_each(|index| cluster.members[index].name = format!("m{}", index + 1));
    (0..3).try_for_each(|index| cluster.spawn(index)).map_err(text)?;
    (0..3).try_for_each(|index| cluster.wait_ready(index, READY_MAX)).map_err(text)?;
    let runtime = tokio::runtime::Runtime::new().map_err(text)?;
    for (prefix, pause_ms) in LOAD {
        runtime.spawn(load(cluster.endpoints(), prefix, pause_ms));
    }
    let line =
        format!("{} --endpoints {} top", harness::binary("detcdctl"), cluster.endpoints()[0]);
    let start = |columns| Terminal::start(&line, columns, ROWS).map_err(text);
    let tops = [("top", start(80)?), ("top-wide", start(160)?)];
    let mut pages = Vec::new();
    let mut capture = |suffix: &str, summary: &str| {
        for (name, top) in &tops {
            top.wait_for(|screen| screen.starts_with(summary), || {});
            pages.push((format!("{name}{suffix}"), top.screen()));
        }
    };
    std::thread::sleep(HEALTHY);
    capture("", "3 of 3 members respond, led by");
    for index in [0, 1] {
        cluster.kill(index).map_err(text)?;
        std::thread::sleep(Duration::from_secs(7));
    }
    capture("-outage", "1 of 3 members respond, no leader");
    [0, 1].into_iter().try_for_each(|index| cluster.spawn(index)).map_err(text)?;
    tops[0].1.wait_for(|screen| screen.starts_with("3 of 3 members respond, led by"), || {});
    std::thread::sleep(Duration::from_secs(5));
    let page = output("outage", "html")?;
    let mut timeline = detcdutl();
    timeline.arg("timeline").args(cluster.members.iter().map(|member| &member.dir));
    succeed(timeline.arg("--page").arg(&page))?;
    drop((runtime, cluster));
    screenshot(&page, "outage", (1280, 560))?;
    for (name, screen) in pages {
        let page = output(&name, "html")?;
        std::fs::write(&page, html(&screen)).map_err(text)?;
        screenshot(&page, &name, ((screen.size().1.get() + 2) * CELL.0, (ROWS + 1) * CELL.1))?;
    }
    Ok(())
}

/// The live page while one member is down and the disk of another stalls: light and dark, wide and
/// narrow.
pub(crate) fn live() -> Outcome {
    let dir = scratch_dir("live").map_err(text)?;
    let switch = dir.join("hang");
    let library = faults::library(&dir).map_err(text)?;
    let mut cluster = Cluster::prepare(&crate::settings::server(), 3, &[]).map_err(text)?;
    cluster.members[1].launcher =
        faults::launcher(&library, &format!("SYNC_HANGS_WHILE={}", switch.display()));
    (0..3).for_each(|index| cluster.members[index].name = format!("m{}", index + 1));
    (0..3).try_for_each(|index| cluster.spawn(index)).map_err(text)?;
    (0..3).try_for_each(|index| cluster.wait_ready(index, READY_MAX)).map_err(text)?;

    let runtime = tokio::runtime::Runtime::new().map_err(text)?;
    runtime.spawn(load(cluster.endpoints(), "/registry/pods/web-", 100));
    let port = free_ports(1).map_err(text)?[0];
    let mut command = detcdctl(&cluster.endpoints()[0]);
    let server = command.args(["timeline", &format!("--live={port}")]).spawn().map_err(text)?;
    let _server = scopeguard::guard(server, |mut server| {
        harness::wait_or_kill(&mut server, Duration::ZERO).ok();
    });

    std::thread::sleep(HEALTHY / 2);
    cluster.kill(0).map_err(text)?;
    std::thread::sleep(HEALTHY / 3);
    std::fs::write(switch, "").map_err(text)?;
    std::thread::sleep(HEALTHY / 3);

    for (name, theme) in [("live", "light"), ("live-dark", "dark")] {
        let url = format!("http://127.0.0.1:{port}/#theme={theme}");
        screenshot_url(&url, name, (1280, 1000))?;
        screenshot_url(&url, &format!("{name}-narrow"), (500, 1500))?;
    }
    std::fs::remove_dir_all(dir).map_err(text)
}

/// The timeline of the README.
pub(crate) fn simulated() -> Outcome {
    let replay = ["replay", &format!("incidents/{INCIDENT}")];
    succeed(&mut harness::simulator::simulator(Path::new("."), &replay))?;
    screenshot(Path::new(&format!("target/timelines/{INCIDENT}.html")), "timeline", (1280, 800))
}

/// Writes and reads keys, in waves. Errors are expected.
async fn load(endpoints: Vec<String>, prefix: &str, pause_ms: u64) {
    let config = Config { endpoints, ..Config::default() };
    let mut client = Client::connect(config).await.expect("the members serve");
    let begin = std::time::Instant::now();
    for number in 0.. {
        let key = bytes::Bytes::from(format!("{prefix}{}", number % 50));
        let put = PutRequest { key: key.clone(), value: vec![7; 900].into(), ..Default::default() };
        let get = RangeRequest { key, ..Default::default() };
        if client.call(put).await.is_err() || number % 3 > 0 && client.call(get).await.is_err() {
            client.reconnect().await;
        }
        let wave = 1.0 + (begin.elapsed().as_secs_f64() / 3.0).sin() / 2.0;
        sleep(Duration::from_millis(pause_ms).mul_f64(wave)).await;
    }
}

/// A terminal's screen as a page. Bars are drawn, because fonts leave gaps between them.
fn html(screen: &vt100::Screen) -> String {
    const COLOURS: [&str; 7] = ["#111", "#f66", "#6d6", "#ec5", "#59f", "#d7d", "#5cd"];
    let ((rows, columns), (width, height)) = (screen.size(), CELL);
    let mut page = format!(
        "<meta charset=utf-8><style>body{{background:#111;margin:{width}px;\
         font:15px/{height}px 'DejaVu Sans Mono',monospace}}div{{display:flex}}\
         span{{flex:none;width:{width}px;height:{height}px}}</style>"
    );
    for row in 0..rows.get() {
        page += "<div>";
        for cell in (0..columns.get()).filter_map(|column| screen.cell(row, column)) {
            let colour = match cell.fgcolor() {
                vt100::Color::Idx(index @ 0..7) => COLOURS[usize::from(index)],
                _ if cell.dim() => "#888",
                _ => "#ddd",
            };
            let (front, back) = if cell.inverse() { ("#111", colour) } else { (colour, "#111") };
            let weight = if cell.bold() { "bold" } else { "normal" };
            page += &match u32::from(cell.contents().chars().next().unwrap_or(' ')) {
                block @ 0x2581..=0x2588 => {
                    let share = (block - 0x2580) * 100 / 8;
                    format!(
                        "<span style='background:linear-gradient(0deg,{front} {share}%,{back} 0)'>"
                    )
                }
                letter => format!(
                    "<span style='color:{front};background:{back};font-weight:{weight}'>&#{letter};"
                ),
            };
            page += "</span>";
        }
        page += "</div>";
    }
    page
}

fn output(name: &str, extension: &str) -> Outcome<PathBuf> {
    std::fs::create_dir_all(OUTPUT).map_err(text)?;
    std::path::absolute(format!("{OUTPUT}/{name}.{extension}")).map_err(text)
}

fn screenshot(page: &Path, name: &str, size: (u16, u16)) -> Outcome {
    let path = std::path::absolute(page).map_err(text)?;
    screenshot_url(&format!("file://{}", path.display()), name, size)
}

fn screenshot_url(url: &str, name: &str, (width, height): (u16, u16)) -> Outcome {
    let (picture, profile) = (output(name, "png")?, scratch_dir("chromium").map_err(text)?);
    let mut command = Command::new(tool("DETCD_CHROMIUM")?);
    command.args(["--headless", "--disable-gpu", "--disable-background-networking"]);
    // Chromium has no sandbox for root, and refuses to start unless it is told so.
    let user = std::fs::metadata(&profile).map_err(text)?;
    command.args((std::os::unix::fs::MetadataExt::uid(&user) == 0).then_some("--no-sandbox"));
    command.args(["--hide-scrollbars", &format!("--window-size={width},{height}")]);
    command.arg(format!("--user-data-dir={}", profile.display()));
    // The live page loads its data after it is shown.
    command.arg("--virtual-time-budget=500");
    command.arg(format!("--screenshot={}", picture.display()));
    succeed(command.arg(url))?;
    std::fs::remove_dir_all(profile).map_err(text)?;
    if std::env::var_os("REWRITE").is_some() && IN_MANUAL.contains(&name) {
        std::fs::copy(&picture, format!("docs/images/{name}.png")).map_err(text)?;
    }
    Ok(())
}

fn succeed(command: &mut Command) -> Outcome {
    let output = command.stdin(Stdio::null()).output().map_err(text)?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr))),
    }
}
