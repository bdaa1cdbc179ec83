//! Tests that keys, names and paths cannot control the terminal, or a shell that runs our advice.

use crate::{run, split_args, start, stdout_of};
use harness::{Cluster, Output, Run, detcdutl};
use std::path::Path;

/// Clears the screen in two ways, returns the cursor, and reverses the text direction.
const ESCAPES: &str = "\x1b[2J\u{9b}2J\r\u{202e}";

#[track_caller]
fn assert_escaped(output: &Output) {
    let text = output.combined();
    assert!(text.contains("[2J"), "the text should still be shown: {text:?}");
    assert!(!text.contains(['\x1b', '\u{9b}', '\r', '\u{202e}']), "{text:?}");
    assert!(!text.contains("\nforged"), "{text:?}");
}

#[test]
fn du_escapes_keys_but_get_prints_them_as_etcdctl_does() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    let key = format!("{ESCAPES}\nforged");
    stdout_of(url, &format!("put {key} v"), "");
    stdout_of(url, "put plain/\u{e9} v", "");

    let table = run(url, &split_args("du"), "");
    assert_escaped(&table);
    assert!(table.stdout.contains("  plain/\n"), "{table}");

    let json = run(url, &split_args("du -w json"), "");
    assert_escaped(&json);
    let rows: serde_json::Value = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(rows[0]["prefix"], key);

    assert_eq!(stdout_of(url, &format!("get {key}"), ""), format!("{key}\nv\n"));
}

#[test]
fn errors_and_warnings_are_escaped() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];

    assert_escaped(&run(url, &split_args("txn"), &format!("{ESCAPES}x\n")));
    assert_escaped(&run(url, &split_args("watch -i"), &format!("{ESCAPES}x\n")));
    assert_escaped(&detcdutl().args(["snapshot", "status", ESCAPES]).run());

    let socket = format!("unix:{}/\x1b[2J", cluster.members[0].dir.display());
    assert_escaped(&run(&socket, &split_args("lease keep-alive 1"), ""));
}

#[test]
fn member_names_are_escaped_in_reports_and_quoted_in_commands() {
    let name = format!("$(id){ESCAPES}\nforged");
    let mut cluster = Cluster::prepare(Path::new(harness::binary("detcd")), 1, &[]).unwrap();
    cluster.members[0].name.clone_from(&name);
    let mut cluster = cluster.start_all().unwrap();
    let url = &cluster.endpoints()[0];
    for line in ["member list", "member list -w table"] {
        assert!(stdout_of(url, line, "").contains(&name), "{line} should match etcdctl");
    }

    cluster.kill(0).unwrap();
    let dir = &cluster.members[0].dir;
    assert_escaped(&detcdutl().args(["wal", "dump", "--data-dir"]).arg(dir).run());
    let triage = detcdutl().arg("triage").arg(dir).run();
    assert_escaped(&triage);

    // The shell must see the same words that the command was built from.
    let last_words = |output: &Output, command: &str| {
        let line = output.stdout.lines().find_map(|line| line.split_once(command)).unwrap().1;
        std::process::Command::new("bash").args(["-c", &format!("printf '<%s>' {line}")]).run_ok()
    };
    assert_eq!(last_words(&triage, " --backup "), format!("<{name}.db>"));

    let mut save = detcdutl();
    let saved = save.current_dir(dir.parent().unwrap()).arg("triage").arg(dir);
    let saved = saved.args(["--save", "it's $HOME.json"]).run();
    assert_eq!(last_words(&saved, "detcdutl triage "), "<it's $HOME.json><OTHER_FILES>");
}

#[test]
fn member_add_quotes_its_variables_as_etcdctl_does() {
    let cluster = start(1, &[]);
    let args = ["member", "add", "x\x1b[31m\"", "--learner", "--peer-urls=http://127.0.0.1:1"];
    let output = run(&cluster.endpoints()[0], &args.map(String::from), "");

    assert!(output.stdout.contains(r#"ETCD_NAME="x\x1b[31m\"""#), "{output}");
    assert!(output.stdout.contains(r#"x\x1b[31m\"=http://127.0.0.1:1"#), "{output}");
}
