//! Tests that a command uses all of its input, or fails without changing anything.

use crate::{run, split_args, start, stdout_of};
use harness::{Output, Run, detcdctl, detcdutl, wait_or_kill};
use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

fn spawn(url: &str, line: &str, input: &[u8]) -> Child {
    let mut command = detcdctl(url);
    command.args(split_args(line)).stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The command may exit before it has read everything.
    drop(child.stdin.as_mut().unwrap().write_all(input));
    child
}

#[track_caller]
fn assert_accepted(url: &str, line: &str, input: &[u8]) {
    let output = Output::from(spawn(url, line, input).wait_with_output().unwrap());
    assert!(output.status.success(), "{line}: {output}");
}

#[track_caller]
fn assert_rejected(url: &str, line: &str, input: &str, reason: &str) {
    let output = run(url, &split_args(line), input);
    assert!(!output.status.success() && output.stderr.contains(reason), "{line}: {output}");
}

/// The text as Windows saves it: with CRLF, and as UTF-8 or UTF-16 with a byte order mark.
fn saved_on_windows(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()]
}

#[test]
fn truncated_transaction_is_rejected() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    stdout_of(url, "put /app/a 1", "");

    for input in ["compares:\nsuccess:\ndel --prefix /app/", "compares:", "success:\n  "] {
        assert_rejected(url, "txn", input, "does not end with a newline");
    }
    for input in ["compares:\nsuccess:\ndel /app/a\n", "failure:\nget k\nsuccess:\ndel /app/a\n"] {
        assert_rejected(url, "txn", input, "its last heading must be `failure:`");
    }
    assert_rejected(url, "txn", "\rdel /app/a\r\r\r", "End each line with LF or CRLF");
    assert_eq!(stdout_of(url, "get /app/a", ""), "/app/a\n1\n");
}

#[test]
fn input_after_the_transaction_is_rejected() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];

    for line in ["txn", "txn -i"] {
        let input = "version(\"k\") = \"0\"\n\n\nput k 1\n\n\nget k\n\n";
        assert_rejected(url, line, input, "line 7 follows the end of the transaction");
        assert_rejected(url, line, "\nput k 1\n\n\nput k 2", "line 5 follows");
    }
    assert_eq!(stdout_of(url, "get k", ""), "");
    assert_eq!(stdout_of(url, "txn", "\nput k 1\n\n\n\n \n  "), "SUCCESS\n\nOK\n");
}

#[test]
fn prompted_input_need_not_be_closed() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];

    for (line, input) in [("txn -i", "\nput k 1\n\n\n"), ("user add a --interactive=false", "pw\n")]
    {
        let mut child = spawn(url, line, input.as_bytes());
        assert!(wait_or_kill(&mut child, Duration::from_secs(50)).unwrap().success(), "{line}");
    }
}

#[test]
fn extra_words_are_rejected() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    stdout_of(url, "role add r", "");

    assert_rejected(url, "put k hello world", "", "unexpected argument \"world\"");
    assert_rejected(url, "get a b c", "", "unexpected argument \"c\"");
    assert_rejected(url, "role grant-permission r read a b c", "", "unexpected argument \"c\"");
    assert_rejected(url, "txn", "\nput k hello world\n\n\n", "unexpected argument \"world\"");
    assert_rejected(url, "txn", "\ndel \"a\"z\n\n\n", "text after a closing quote");
    assert_eq!(stdout_of(url, "get k", ""), "");
}

#[test]
fn command_without_operands_rejects_only_words_that_suggest_another_meaning() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];

    for command in [
        "endpoint health",
        "endpoint status",
        "endpoint hashkv",
        "defrag",
        "member list",
        "lease list",
        "version",
    ] {
        stdout_of(url, &format!("{command} 1234 \"\" --hex true table"), "");
        assert_rejected(url, &format!("{command} {url}"), "", "unexpected argument");
    }
    stdout_of(url, "\"\" member \"\" list", "");
    detcdutl().args(["version", ""]).run_ok();

    for word in [
        "127.0.0.1",
        "localhost",
        "m1.test",
        "etcd-2",
        "\" --cluster\"",
        "\u{2013}cluster",
        "--cluster no",
    ] {
        assert_rejected(url, &format!("defrag {word}"), "", "unexpected argument");
    }
    assert_rejected(url, "endpoint health --cluster false", "", "write --cluster=false");
    assert_rejected(url, &format!("downgrade cancel {url}"), "", "unexpected argument");
    assert_rejected(url, "put k v \"\"", "", "unexpected argument");
}

#[test]
fn del_rejects_two_unrelated_arguments() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    for key in ["/app/x", "foo1", "foo2", "foo3", "test", "\u{43b}"] {
        stdout_of(url, &format!("put {key} v"), "");
    }

    for (line, reason) in [
        ("del /app/my key", "pass --range"),
        ("del /app/my /other", "pass --range"),
        ("del \u{43a} \u{43c}", "pass --range"),
        ("del /app/x --prev-kv true", "--prev-kv=true"),
        ("del test --prev-kv true", "--prev-kv=true"),
        ("del /app/x --range false", "--prev-kv=true"),
    ] {
        assert_rejected(url, line, "", reason);
        assert_rejected(url, "txn", &format!("\n{line}\n\n\n"), reason);
    }

    assert_eq!(stdout_of(url, "del foo1 foo3", ""), "2\n");
    assert_eq!(stdout_of(url, "del foo3 \"\"", ""), "1\n");
    assert_eq!(stdout_of(url, "txn", "\ndel / z --range\n\n\n"), "SUCCESS\n\n2\n");
    assert_eq!(stdout_of(url, "del \u{43a} \u{43c} --range", ""), "1\n");
}

#[test]
fn grant_rejects_a_path_with_an_unrelated_range_end() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    stdout_of(url, "role add r", "");

    assert_rejected(url, "role grant-permission r readwrite /app/my key", "", "pass --range");
    assert_rejected(url, "role grant-permission r read app/ --prefix=false true", "", "--range");
    for keys in ["a z", "/a /z", "/ 0", "app/ app0", "/app/my key --range"] {
        stdout_of(url, &format!("role grant-permission r read {keys}"), "");
    }
}

#[test]
fn transaction_may_have_comments() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];

    let input = "# compares:\nversion(\"a\") = \"0\" # new\n\n\
                 put a 1 # 'unbalanced\nput b #fff\nput c \"x # y\" # quoted\nput d #\n\n\
                 get a # failure\n\n# end\n";
    stdout_of(url, "txn", input);
    assert_eq!(stdout_of(url, "get a z --print-value-only", ""), "1\n#fff\nx # y\n#\n");
    assert_eq!(stdout_of(url, "txn", input), "FAILURE\n\na\n1\n");

    // The empty line after this comment ends the comparisons, so the put would never run.
    assert_rejected(url, "txn", "# header\n\n\nput b 1\n\n", "can never run");

    // These may be values that lack their quotes.
    assert_rejected(url, "txn", "\nput a bug #5\n\n\n", "unexpected argument");
    assert_rejected(url, "txn", "\nput a # title\n\n\n", "put command needs");
}

#[test]
fn password_may_be_repeated_endlessly() {
    let cluster = start(1, &["--bcrypt-cost=4"]);
    let url = &cluster.endpoints()[0];

    for line in ["user add root", "user passwd root --interactive=false"] {
        let mut yes = Command::new("yes").arg("pw").stdout(Stdio::piped()).spawn().unwrap();
        detcdctl(url).args(split_args(line)).stdin(yes.stdout.take().unwrap()).run_ok();
        yes.wait().unwrap();
    }
    stdout_of(url, "auth enable", "");
    stdout_of(url, "user list --user=root:pw", "");
}

#[test]
fn boolean_variable_may_be_false_in_other_words() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    stdout_of(url, "put k v", "");

    for (name, value) in [("ETCDCTL_DEBUG", "no"), ("ETCDCTL_DEBUG", "yes"), ("ETCDCTL_HEX", "Off")]
    {
        let output = detcdctl(url).env(name, value).args(["get", "k"]).run();
        assert_eq!(output.combined(), "k\nv\n", "{name}={value}");
    }
}

#[test]
fn line_with_too_many_words_is_rejected() {
    let cluster = start(1, &[]);
    let input = format!("\nput {}\n\n\n", "a ".repeat(1000));
    assert_rejected(&cluster.endpoints()[0], "txn", &input, "limit of 1000 words");
}

#[test]
fn input_after_the_password_confirmation_is_rejected() {
    let cluster = start(1, &["--bcrypt-cost=4"]);
    let url = &cluster.endpoints()[0];
    stdout_of(url, "user add old", "pw\npw\n\n");

    for line in ["user add new", "user passwd old"] {
        assert_rejected(url, line, "pw\npw\nmore\n", "more lines than the password");
    }
    assert_eq!(stdout_of(url, "user list", ""), "old\n");
}

#[test]
fn new_password_is_never_empty_or_cut_short() {
    let cluster = start(1, &["--bcrypt-cost=4"]);
    let url = &cluster.endpoints()[0];
    stdout_of(url, "user add root:old", "");

    for line in ["user add new --interactive=false", "user passwd root --interactive=false"] {
        assert_rejected(url, line, "", "empty password");
        assert_rejected(url, line, "\n", "empty password");
        assert_rejected(url, line, "correct horse battery staple\n", "contains whitespace");
        assert_rejected(url, line, "correct\nhorse\n", "more than one line");
        assert_rejected(url, line, "p\0w\0\n", "control character");
    }
    assert_rejected(url, "user add new:", "", "empty password");
    assert_rejected(url, "user add new", "pw \npw \n", "starts or ends with whitespace");
    assert_eq!(stdout_of(url, "user list", ""), "root\n");

    stdout_of(url, "user add spaces", "a b\na b\n");
    stdout_of(url, "user add bare --interactive=false", "pw");
    stdout_of(url, "user add twice --interactive=false", "pw\npw\n");
    stdout_of(url, "auth enable", "");
    for user in ["root:old", "spaces:a b", "bare:pw", "twice:pw"] {
        stdout_of(url, &format!("member list \"--user={user}\""), "");
    }
}

#[test]
fn text_saved_on_windows_is_decoded_but_values_are_not() {
    let cluster = start(1, &["--bcrypt-cost=4"]);
    let url = &cluster.endpoints()[0];
    stdout_of(url, "user add root:old", "");

    for input in saved_on_windows("success:\nput k \u{e9}\nfailure:\n") {
        assert_accepted(url, "txn", &input);
        assert_eq!(stdout_of(url, "del k --prev-kv", ""), "1\nk\n\u{e9}\n");

        assert_accepted(url, "put raw", &input);
        let stored = detcdctl(url).args(["get", "raw", "--print-value-only"]).output().unwrap();
        assert_eq!(stored.stdout, [&input[..], b"\n"].concat());
    }

    for input in saved_on_windows("watch raw --rev=1 -- false\n") {
        let mut watch = spawn(url, "watch -i", &input);
        assert_eq!(wait_or_kill(&mut watch, Duration::from_secs(20)).unwrap().code(), Some(1));
    }

    stdout_of(url, "auth enable", "");
    for (name, input) in ["a", "b"].into_iter().zip(saved_on_windows("p\u{e9}\n")) {
        let add = format!("user add {name} --interactive=false --user=root:old");
        assert_accepted(url, &add, &input);
        stdout_of(url, &format!("member list --user={name}:p\u{e9}"), "");
        assert_accepted(url, &format!("member list --user={name}"), &input);
    }
}

#[test]
fn oversized_input_is_rejected() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];

    // The file is sparse, and larger than every limit.
    let path = cluster.members[0].dir.with_file_name("zeros");
    File::create(&path).unwrap().set_len(64 << 20).unwrap();
    for line in ["txn", "put k", "watch -i", "user add a --interactive=false", "get k --user=a"] {
        let output = detcdctl(url).args(split_args(line)).stdin(File::open(&path).unwrap()).run();
        assert!(output.stderr.contains("exceeds the limit"), "{line}");
    }
}

#[test]
fn variable_that_is_not_utf8_is_rejected_rather_than_ignored() {
    let cluster = start(1, &[]);
    let mut command = detcdctl(&cluster.endpoints()[0]);
    let output = command.env("ETCDCTL_CACERT", OsStr::from_bytes(b"\xff")).args(["get", "k"]).run();
    assert!(output.stderr.contains("ETCDCTL_CACERT is not valid UTF-8"), "{output}");
}

#[test]
fn malformed_environment_variable_is_rejected() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];

    for (name, value, valid_flag) in [
        ("ETCDCTL_DIAL_TIMEOUT", "3", "--dial-timeout=3s"),
        ("ETCDCTL_COMMAND_TIMEOUT", "30", "--command-timeout=30s"),
        ("ETCDCTL_MAX_REQUEST_BYTES", "1M", "--max-request-bytes=1000"),
        ("ETCDCTL_HEX", "on", "--hex"),
    ] {
        let output = detcdctl(url).env(name, value).args(["put", "key", "value"]).run();
        assert_eq!(output.status.code(), Some(1), "{output}");
        assert!(output.stderr.starts_with(&format!("Error: {name}: ")), "{output}");

        // The variable is not parsed if it is empty, or if a flag overrides it.
        detcdctl(url).env(name, "").args(["get", "key"]).run_ok();
        detcdctl(url).env(name, value).args(["get", "key", valid_flag]).run_ok();
    }
    assert_eq!(stdout_of(url, "get key", ""), "");
}
