//! Every block of a PEM file is read, or the file is rejected.

use crate::tls::ca::Ca;
use crate::tls::files::Files;
use crate::tls::members::{address_of, start_with_client_tls};
use base64::prelude::{BASE64_STANDARD, Engine};
use harness::{Output, Run, detcdctl, detcdutl};
use std::fs;

const BOM: &str = "\u{feff}";

fn pem_crl(files: &Files, serial: u64) -> String {
    let body = BASE64_STANDARD.encode(files.ca.revoke(&[serial]));
    format!("-----BEGIN X509 CRL-----\n{body}\n-----END X509 CRL-----\n")
}

fn utf16(text: &str) -> Vec<u8> {
    format!("{BOM}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Files in which a lenient PEM parser finds only one of the two blocks.
fn damaged_bundles(first: &str, second: &str) -> Vec<Vec<u8>> {
    let (truncated_first, _) = first.split_once("-----END").unwrap();
    let texts = [
        format!("{first}{BOM}{second}"),
        format!("{}{second}", first.trim_end()),
        format!("{first} {second}"),
        format!("{first}{}", &second[1..]),
        format!("{first}{}", &second[..8]),
        format!("{first}{}", second.replace("BEGIN ", "BEGIN OLD ").replace("END ", "END OLD ")),
        format!("{truncated_first}{second}"),
        format!("{first}{}", second.replace("BEGIN ", "begin ").replace("END ", "end ")),
    ];

    let mut bundles = Vec::from(texts.map(String::into_bytes));
    bundles.push([first.as_bytes(), &utf16(second)].concat());
    bundles.push([&utf16(first), second.as_bytes()].concat());
    bundles
}

/// Runs `check-config` for an mTLS client port, after `flag` is pointed at a file with `contents`.
fn check(files: &Files, flag: &str, contents: &[u8]) -> Output {
    files.write("tested", contents);
    let url = "https://127.0.0.1:1";
    let urls = [format!("--listen-client-urls={url}"), format!("--advertise-client-urls={url}")];
    let flags = files.client_port_flags();
    detcdutl().arg("check-config").args(urls).args(flags).arg(files.flag(flag, "tested")).run()
}

#[test]
fn bundle_with_an_unreadable_block_is_rejected_with_its_line() {
    let files = Files::new();
    let crls = damaged_bundles(&pem_crl(&files, 3), &pem_crl(&files, 4));
    let cas = damaged_bundles(&files.ca.pem(), &Ca::new("other").pem());

    for (flag, bundles) in [("client-crl-file", crls), ("trusted-ca-file", cas)] {
        for (index, bundle) in bundles.iter().enumerate() {
            let output = check(&files, flag, bundle);
            assert!(output.stderr.contains("tested: line "), "{flag} {index}: {output}");
        }
    }

    // A list in the CA file would revoke nothing.
    let output = check(&files, "trusted-ca-file", (files.ca.pem() + &pem_crl(&files, 3)).as_ref());
    assert!(output.stderr.contains("X509 CRL"), "{output}");
}

#[test]
fn client_rejects_a_ca_bundle_with_an_unreadable_block() {
    let files = Files::new();
    let cluster = start_with_client_tls(1, &files.client_port_flags());
    files.write("bundle", format!("{}{BOM}{}", Ca::new("other").pem(), files.ca.pem()));

    let mut get = detcdctl(&cluster.members[0].client_url);
    let output = get.arg(files.flag("cacert", "bundle")).args(["get", "a"]).run();
    assert!(output.stderr.contains("byte order mark"), "{output}");
}

#[test]
fn key_file_with_a_second_key_is_rejected() {
    let files = Files::new();
    let [first, second] = [2, 3].map(|serial| files.ca.sign(serial, "key"));
    let check_jwt = |option: &str, contents: &[u8]| {
        files.write("jwt", contents);
        let path = files.path("jwt").display().to_string();
        let flag = format!("--auth-token=jwt,sign-method=ES384,{option}={path}");
        detcdutl().args(["check-config", &flag]).run()
    };

    for (option, one, other) in
        [("priv-key", &first.key, &second.key), ("pub-key", &first.cert, &second.cert)]
    {
        for separator in ["", BOM] {
            let output = check_jwt(option, format!("{one}{separator}{other}").as_bytes());
            assert!(output.stderr.contains("line "), "{option}: {output}");
        }
        let output = check_jwt(option, &utf16(one));
        assert!(output.status.success(), "{option}: {output}");
    }
}

#[tokio::test]
async fn tls_files_may_start_with_a_byte_order_mark() {
    let files = Files::new();
    let flags = [files.client_port_flags(), vec![files.flag("client-crl-file", "crl")]].concat();
    files.write("crl", format!("{BOM}{}{}", pem_crl(&files, 3), pem_crl(&files, 4)));
    files.write("ca.crt", format!("{BOM}{}# A comment.\n{}", files.ca.pem(), Ca::new("b").pem()));
    for name in ["server.crt", "server.key"] {
        files.write(name, utf16(&fs::read_to_string(files.path(name)).unwrap()));
    }

    let cluster = start_with_client_tls(1, &flags);
    let address = address_of(&cluster.members[0].client_url);
    for (serial, is_served) in [(2, true), (3, false), (4, false)] {
        let client = files.client_with_serial(serial, "alice");
        assert_eq!(client.is_served(&address).await, is_served, "serial {serial}");
    }
}

#[tokio::test]
async fn text_outside_the_blocks_does_not_stop_a_member() {
    let files = Files::new();
    let flags = [files.client_port_flags(), vec![files.flag("client-crl-file", "crl")]].concat();
    files.write("crl", pem_crl(&files, 3));
    for name in ["ca.crt", "server.crt", "server.key", "crl"] {
        let blocks = fs::read_to_string(files.path(name)).unwrap();
        let before = "subject=CN=BACKEND CERTIFICATE AUTHORITY\n=== BEGIN ROOT CERTIFICATE ===";
        files.write(name, format!("{before}\n{blocks}issuer=CN=F\u{151} FRONTEND KEY"));
    }

    let cluster = start_with_client_tls(1, &flags);
    let address = address_of(&cluster.members[0].client_url);
    assert!(files.client_with_serial(2, "alice").is_served(&address).await);
    assert!(!files.client_with_serial(3, "bob").is_served(&address).await);
}

#[test]
fn oversized_key_material_is_rejected() {
    let files = Files::new();
    fs::File::create(files.path("huge")).unwrap().set_len(65 << 20).unwrap();
    let huge = files.path("huge").display().to_string();

    for flag in [
        format!("--trusted-ca-file={huge}"),
        format!("--auth-token=jwt,sign-method=RS256,pub-key={huge}"),
        format!("--auth-token=jwt,sign-method=HS256,priv-key={huge}"),
    ] {
        let output = detcdutl().args(["check-config", &flag]).run();
        assert!(output.stderr.contains("exceeds the limit"), "{flag}: {output}");
    }
}
