//! The configuration file is read completely or rejected, by the server and by `check-config`.

use harness::{Output, Run, binary, detcdutl, scratch_dir};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

const HTTPS: &str = "listen-client-urls: https://127.0.0.1:1\n";
const PEER_HTTPS: &str = "listen-peer-urls: https://127.0.0.1:2\n";
const PAIR: &str = "cert-file: c, key-file: k";

/// A directory with a self-signed certificate `c` and its key `k`.
struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

impl Directory {
    fn new() -> Directory {
        let dir = scratch_dir("config").unwrap();
        let pair = rcgen::generate_simple_self_signed(["localhost".to_string()]).unwrap();
        fs::write(dir.join("c"), pair.cert.pem()).unwrap();
        fs::write(dir.join("k"), pair.signing_key.serialize_pem()).unwrap();

        // A server that accepts its configuration then exits, because this is not a directory.
        fs::write(dir.join("default.etcd"), "").unwrap();
        Directory(dir)
    }

    fn run(&self, command: &mut Command, file: impl AsRef<[u8]>) -> Output {
        fs::write(self.0.join("file.yml"), file).unwrap();
        command.arg("--config-file=file.yml").current_dir(&self.0).run()
    }

    fn check(&self, file: impl AsRef<[u8]>) -> Output {
        self.run(detcdutl().arg("check-config"), file)
    }

    /// Asserts that both programs reject the file with an error that contains `reason`.
    #[track_caller]
    fn assert_rejected(&self, file: impl AsRef<[u8]>, reason: &str) {
        let server = self.run(&mut Command::new(binary("detcd")), &file);
        for output in [self.check(&file), server] {
            assert_eq!(output.status.code(), Some(1), "{reason}: {output}");
            assert!(output.stderr.contains(reason), "{reason}: {output}");
        }
    }

    /// Asserts that the file is valid, although `check-config` may find an open port.
    #[track_caller]
    fn assert_accepted(&self, file: impl AsRef<[u8]>) {
        let output = self.check(file);
        let has_verdict = |line: &str| line.starts_with("ok ") || line.starts_with("open ");
        assert!(output.stdout.lines().any(has_verdict), "{output}");
    }
}

fn clients(keys: &str) -> String {
    format!("client-transport-security: {{{PAIR}, {keys}}}\n")
}

fn peers(keys: &str) -> String {
    format!("peer-transport-security: {{{PAIR}, {keys}}}\n")
}

#[test]
fn blank_file_is_rejected_but_one_with_only_comments_is_not() {
    let dir = Directory::new();
    for blank in ["", "\n", " \t\r\n\n", "\u{feff}", "---\n", "null\n", "---\n...\n"] {
        dir.assert_rejected(blank, "file.yml: the configuration file is empty");
    }
    dir.assert_accepted("# Only defaults.\n");
}

#[test]
fn names_and_paths_cannot_forge_a_line_in_a_startup_error() {
    let dir = Directory::new();
    let forged = r"a\nFORGED\e[2K";

    // Both programs reject the first two. Only the server finds that it cannot use the directories.
    fs::write(dir.0.join("a\nFORGED\x1b[2K.etcd"), "").unwrap();
    fs::create_dir_all(dir.0.join("a\nFORGED\x1b[2K/member/snap")).unwrap();
    fs::write(dir.0.join("a\nFORGED\x1b[2K/member/snap/db"), "etcd").unwrap();
    let urls = "listen-client-urls: unix://c:1\nlisten-peer-urls: unix://p:1\n";
    for keys in [
        format!("name: \"{forged}\"\ninitial-cluster: b=http://127.0.0.1:1\nauto-join: true"),
        format!("name: \"{forged}\"\ninitial-cluster: b=http://127.0.0.1:1"),
        format!("name: \"{forged}\""),
        format!("name: \"{forged}\"\ndata-dir: \"{forged}\""),
    ] {
        let file = format!("{urls}{keys}");
        let server = dir.run(&mut Command::new(binary("detcd")), &file);
        let (_, last_error) = server.stderr.split_once("detcd: ").unwrap();
        assert!(last_error.contains("FORGED"), "{keys}: {server}");

        let printed = server.combined() + &dir.check(&file).combined();
        assert!(!printed.contains("\nFORGED") && !printed.contains('\x1b'), "{keys}: {printed}");
    }
}

#[test]
fn text_after_the_first_yaml_document_is_rejected_with_its_line() {
    let dir = Directory::new();
    let secure = HTTPS.to_string() + &clients("trusted-ca-file: c");

    dir.assert_rejected(format!(" pre-vote: true\n{secure}"), "line 2");
    dir.assert_rejected(format!("pre-vote: true\n---\n{secure}"), "line 3");
    dir.assert_rejected(format!("pre-vote: true\n...\n{secure}"), "line 3");
    dir.assert_rejected(format!("---\n---\n---\n{secure}"), "line 4");
    dir.assert_rejected(format!("{{pre-vote: true}}\n{secure}"), "line 2");

    dir.assert_accepted(format!("---\n{secure}...\n---\n# Nothing.\n---\n"));
}

#[test]
fn lost_security_key_is_rejected_if_a_port_is_less_protected() {
    let dir = Directory::new();
    let mtls = clients("trusted-ca-file: c, client-cert-auth: true");

    for (keys, culprit) in [
        (mtls.clone() + &clients(""), "client-transport-security.trusted-ca-file"),
        (clients("client_cert_auth: true"), "client_cert_auth"),
        (clients("client-cert-auth:true"), "client-cert-auth:true"),
        (clients("clientCertAuth: yes"), "clientCertAuth"),
        (clients("client-cert-auht: true"), "client-cert-auht"),
        (clients("client-cert-auth: true, client-cert-auth: false"), "client-cert-auth"),
        (clients("client-cert-auth: true, ca-file: c"), "ca-file"),
        (clients("trusted-ca-file: c, trusted-ca-file: null"), "trusted-ca-file"),
        (clients("trusted-ca-file: c, crl_file: r"), "crl_file"),
        (clients("trusted-ca-file: c, crl: r"), "security.crl is"),
        (clients("cacert: c"), "cacert"),
        (clients("trusted-ca-file: c, allowed-cn: [a], allowed-cn: [a, b]"), "allowed-cn"),
        (clients("trusted-ca-file: c, allowed-hostnames: [a]"), "allowed-hostnames"),
        (clients("") + "client-transport-securty: {trusted-ca-file: c}", "securty"),
        (clients("") + "etcd: {client-transport-security: {trusted-ca-file: c}}", "etcd."),
        (clients("") + "tls_min_version: TLS1.3", "tls_min_version"),
        (clients("") + "listen-client-urls: http://127.0.0.1:1", "listen-client-urls"),
        (mtls.clone() + PEER_HTTPS + &peers("peer-client-cert-auth: true"), "peer-client-cert"),
        (mtls.clone() + "host_whitelist: a.example", "host_whitelist"),
    ] {
        dir.assert_rejected(HTTPS.to_string() + &keys, culprit);
    }
    dir.assert_rejected("listen_client_urls: https://127.0.0.1:1", "listen_client_urls");
}

#[test]
fn lost_security_key_is_accepted_if_the_ports_are_protected_anyway() {
    let dir = Directory::new();
    let mtls = clients("trusted-ca-file: c, client-cert-auth: true");

    for keys in [
        clients("ca-file: other, trusted-ca-file: c"),
        clients("client_cert_auth: false"),
        clients("") + &mtls,
        mtls.clone() + &mtls,
        mtls.clone() + PEER_HTTPS + &peers("peer-client-cert-auth: true, trusted-ca-file: c"),
        // The peer port does not use TLS, so the correct key would have no effect either.
        mtls.clone() + "peer-transport-security: {ca-file: c}",
        // A template for one port, and a deliberate override of a merged key.
        format!("x: &x {{{PAIR}, trusted-ca-file: c}}\nclient-transport-security: *x"),
        clients("<<: {client-cert-auth: true}, client-cert-auth: false"),
    ] {
        dir.assert_accepted(HTTPS.to_string() + &keys);
    }
}

#[test]
fn ignored_security_flag_or_variable_is_rejected_if_a_port_is_less_protected() {
    let dir = Directory::new();
    let open = HTTPS.to_string() + &clients("");
    let mtls = HTTPS.to_string() + &clients("trusted-ca-file: c");

    let with_flag = |file| dir.run(detcdutl().args(["check-config", "--client-cert-auth"]), file);
    assert!(with_flag(&open).stderr.contains("--client-cert-auth"), "{}", with_flag(&open));
    assert!(with_flag(&mtls).stdout.contains("flags and environment are ignored"));

    let mut check = detcdutl();
    let output = dir.run(check.arg("check-config").env("ETCD_CLIENT_CERT_AUTH", "true"), &open);
    assert!(output.stderr.contains("ETCD_CLIENT_CERT_AUTH"), "{output}");

    let mut check = detcdutl();
    let output = check.arg("check-config").env("ETCD_CLIENT_CERTS_AUTH", "true").run();
    assert!(output.stderr.contains("ETCD_CLIENT_CERTS_AUTH"), "{output}");
}

#[test]
fn client_variable_is_rejected_only_if_a_tls_port_is_less_protected() {
    let dir = Directory::new();
    let is_rejected = |file: String| {
        let output = dir.run(detcdutl().arg("check-config").env("ETCD_CACERT", "other"), file);
        output.stderr.contains("ETCD_CACERT")
    };

    assert!(is_rejected(HTTPS.to_string() + &clients("")));
    assert!(!is_rejected(HTTPS.to_string() + &clients("trusted-ca-file: c")));
    assert!(!is_rejected("name: plaintext".to_string()));
}

#[test]
fn repeated_flag_is_rejected_if_a_port_is_less_protected() {
    let dir = Directory::new();
    let check = |flags: &str| {
        let line = format!(
            "check-config --listen-client-urls=https://127.0.0.1:1 --cert-file=c --key-file=k \
             --advertise-client-urls=https://127.0.0.1:1 {flags}"
        );
        detcdutl().args(line.split(' ')).current_dir(&dir.0).run()
    };

    for flags in [
        "--trusted-ca-file=c --client-crl-file=a --client-crl-file=b",
        "--trusted-ca-file=c --trusted-ca-file=",
        "--client-cert-auth --client-cert-auth=false",
    ] {
        assert!(check(flags).stderr.contains("is overridden later"), "{flags}: {}", check(flags));
    }
    for flags in [
        "--trusted-ca-file=other --trusted-ca-file=c --cert-file=other --cert-file=c",
        "--trusted-ca-file=c --client-cert-auth --client-cert-auth",
        "--name=a --name=b --data-dir=a --data-dir=b",
        "--listen-client-urls=http://127.0.0.1:1",
    ] {
        assert!(!check(flags).stderr.contains("overridden"), "{flags}: {}", check(flags));
    }
}

#[test]
fn repeated_configuration_file_is_rejected_if_a_port_is_less_protected() {
    let dir = Directory::new();
    let mtls = HTTPS.to_string() + &clients("trusted-ca-file: c");
    fs::write(dir.0.join("first.yml"), &mtls).unwrap();
    let check = |last| dir.run(detcdutl().args(["check-config", "--config-file=first.yml"]), last);

    for last in [HTTPS.to_string() + &clients(""), "name: plaintext".to_string()] {
        let output = check(last);
        assert!(output.stderr.contains("in first.yml is overridden"), "{output}");
    }
    assert_eq!(check(mtls.clone()).stdout, dir.check(mtls).stdout);
}

#[test]
fn ignored_directory_key_is_rejected_if_the_directory_is_unused() {
    let dir = Directory::new();
    for file in [
        "data_dir: a",
        "dataDir: a",
        "data-dri: a",
        "data-directory: a",
        "etcd: {data-dir: a}",
        "data-dir: a\ndata-dir: c",
        "data_dir: a\ndata-dir: c",
        "wal_dir: a",
    ] {
        dir.assert_rejected(file, "the directory \"a\" unused");
    }

    dir.assert_accepted("data_dir: ./a/\ndata-dir: a");
    dir.assert_accepted("name: a\ndata_dir: a.etcd");
    dir.assert_accepted("wal_dir: ''");
    dir.assert_accepted("base: &base {data-dir: a}\n<<: *base\ndata-dir: b");
}

#[test]
fn ignored_directory_flag_or_variable_is_rejected_if_the_directory_is_unused() {
    let dir = Directory::new();
    let is_rejected = |output: Output| output.stderr.contains("the directory \"a\" unused");
    let with_flag = |file| dir.run(detcdutl().args(["check-config", "--data-dir=a"]), file);
    let with_variable =
        |file| dir.run(detcdutl().arg("check-config").env("ETCD_DATA_DIR", "a"), file);

    assert!(is_rejected(with_flag("name: m")));
    assert!(is_rejected(with_flag("data-dir: b")));
    assert!(is_rejected(with_variable("name: m")));
    assert!(is_rejected(detcdutl().arg("check-config").env("ETCD_DATADIR", "a").run()));

    // Debian's etcd unit sets the variable, whatever the configuration file contains.
    for output in [with_flag("data-dir: a"), with_variable("data-dir: b")] {
        assert!(output.status.success(), "{output}");
    }
}

#[test]
fn configuration_file_beyond_a_limit_is_rejected() {
    let dir = Directory::new();
    let aliases = ["*a"; 30_000].join(",");

    dir.assert_rejected("#".repeat(2 << 20), "limit of 1048576 bytes");
    dir.assert_rejected(format!("a: &a [{}]\nb: [{aliases}]", "1,".repeat(99)), "10000 values");
    dir.assert_rejected(format!("a: &a {}\nb: [{aliases}]", "x".repeat(1000)), "1048576 bytes");
    dir.assert_rejected(format!("a: {}", "[".repeat(5000)), "1000 opening brackets");
    dir.assert_rejected(format!("a:\n{}b", "- ".repeat(5000)), "recursion limit");
}

#[test]
fn configuration_file_may_be_utf16_but_is_never_decoded_lossily() {
    let dir = Directory::new();
    let utf16 = "\u{feff}pre-vote: true\r\ncolor: red\r\n".encode_utf16();
    let output = dir.check(Vec::from_iter(utf16.flat_map(u16::to_le_bytes)));
    assert!(output.stdout.contains("unrecognized key color "), "{output}");

    dir.assert_accepted("\u{feff}pre-vote: true\nname: a\n");
    dir.assert_rejected(b"pre-vote: true\nname: caf\xe9\n", "line 2 is not valid UTF-8");
}

#[test]
fn server_prints_terminal_escapes_in_its_configuration_as_text() {
    let dir = Directory::new();
    let bad_path = format!("{HTTPS}cert-file: \"a\\e[2J\"\nkey-file: k");

    for file in ["\"a\\e[2J\\x9b\": 1", "\"a\\e[2J\": {b: !x 1}", &bad_path] {
        let output = dir.run(&mut Command::new(binary("detcd")), file).combined();
        assert!(output.contains("[2J") && !output.contains(['\x1b', '\u{9b}']), "{output:?}");
    }
}
