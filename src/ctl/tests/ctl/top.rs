//! Tests `top` in a terminal while members crash and hang.

use crate::{run, split_args, start, stdout_of};
use harness::terminal::Terminal;

fn top(endpoint: &str, columns: u16, rows: u16) -> Terminal {
    let line = format!("{} --endpoints {endpoint} top", env!("CARGO_BIN_EXE_detcdctl"));
    Terminal::start(&line, columns, rows).unwrap()
}

fn has_row(screen: &str, name: &str, expected: &str) -> bool {
    screen.lines().any(|line| line.starts_with(name) && line.contains(expected))
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: script of util-linux")]
fn survives_loss_of_endpoint_and_quorum() {
    let mut cluster = start(3, &[]);
    let endpoints = cluster.endpoints();
    let put =
        |at: usize, key: &str| drop(run(&endpoints[at], &split_args(&format!("put {key} v")), ""));
    let mut top = top(&endpoints[0], 80, 24);

    let all_respond = |screen: &str| screen.starts_with("3 of 3 members responding, led by m");
    let screen = top.wait_for(|s| all_respond(s) && s.contains("/before/"), || put(0, "/before/a"));
    for title in ["MEMORY", "writes/s", "reads/s", "request p99", "sync p99"] {
        assert!(screen.contains(title), "no {title} in\n{screen}");
    }

    cluster.kill(0).unwrap();
    let survives = |screen: &str| {
        screen.starts_with("2 of 3 members responding, led by m")
            && has_row(screen, "m0", "no response for")
            && screen.contains("/after/")
    };
    top.wait_for(survives, || put(1, "/after/a"));

    cluster.freeze(1).unwrap();
    let screen = top.wait_for(|s| s.starts_with("1 of 3 members responding, no leader"), || {});
    let names: Vec<&str> = screen.lines().skip(3).take(3).map(|line| &line[..2]).collect();
    assert_eq!(names, ["m0", "m1", "m2"], "{screen}");

    cluster.spawn(0).unwrap();
    top.wait_for(|screen| screen.contains("/again/"), || put(2, "/again/a"));
    top.press("q").unwrap();
    assert!(top.wait_exit().unwrap().success());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: script of util-linux")]
fn sorts_by_column() {
    let cluster = start(2, &[]);
    let endpoints = cluster.endpoints();
    let mut top = top(&endpoints[0], 160, 24);
    top.wait_for(|screen| screen.contains("PEER p99") && has_row(screen, "m1", "B"), || {});

    // The third column is the read rate.
    top.press("sss").unwrap();
    let is_first = |screen: &str| screen.lines().nth(3).is_some_and(|row| row.starts_with("m1"));
    top.wait_for(is_first, || drop(run(&endpoints[1], &split_args("get a"), "")));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: script of util-linux")]
fn explains_why_no_members_are_shown() {
    let mut cluster = start(2, &[]);
    let url = cluster.endpoints().remove(0);
    let peer_url = cluster.members[0].peer_url.clone();
    let at_peer_port = top(&peer_url, 80, 24);
    at_peer_port.wait_for(|screen| has_row(screen, &peer_url, "This is a peer port"), || {});

    for line in ["user add root:secret", "auth enable"] {
        stdout_of(&url, line, "");
    }
    cluster.kill(1).unwrap();
    let top = top(&format!("{url} --user root:secret --command-timeout 2s"), 80, 24);
    top.wait_for(|screen| has_row(screen, "m0", "no leader, 1 of 2 voters connected"), || {});
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: script of util-linux")]
fn runs_in_tiny_terminal_without_cluster() {
    let mut top = top("127.0.0.1:1", 12, 2);
    top.wait_for(|screen| screen.starts_with("0 of 1"), || {});
    top.press("s\x03").unwrap();
    assert!(top.wait_exit().unwrap().success());
}

#[test]
fn piped_output_is_one_plain_screen() {
    let cluster = start(1, &[]);
    let screen = stdout_of(&cluster.endpoints()[0], "top", "");
    assert!(screen.starts_with("1 of 1 members responding, led by m0"), "{screen}");
    assert!(screen.contains("\nclients  127.0.0.1 "), "{screen}");
    assert!(!screen.contains("unauthenticated:"), "{screen}");
    assert!(screen.is_ascii() && screen.lines().all(|line| line.len() <= 80), "{screen}");
    assert_eq!(run("127.0.0.1:1", &split_args("top"), "").status.code(), Some(1));
}
