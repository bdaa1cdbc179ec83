//! Gives a table of certificate chains to detcd, and to the etcd that `DETCD_ETCD` names.
//!
//! `cargo test --test tls chains -- --nocapture` prints the table.

use crate::ca::{Client, LIMIT};
use crate::issuer::{
    ANY_USAGE, CLIENT_AUTH, DIRECTORY, DNS, EMAIL, IP, SEQUENCE, SERVER_AUTH, Subject, URI, UTF8,
    der, distinguished,
};
use crate::{Files, address, secure, start};
use Verdict::{Accepted, Refused, Stricter};
use detcd_config::PortTls;
use detcd_net::tls::{Checks, certificate, provider};
use harness::{Cluster, Run};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Accepted,
    Refused,
    /// etcd accepts it. detcd does not, and its reason has this remedy.
    Stricter(&'static str),
}

/// The files of one case, in PEM.
struct Chain {
    trusted: String,
    sent: String,
    key: String,
    revoked: Vec<u64>,
}

type Case = (&'static str, Verdict, Chain);

fn new() -> Subject {
    Subject::new()
}

fn ca() -> Subject {
    Subject::new().ca()
}

/// Each signs the next. The first is trusted, and the client sends the others.
fn chain(subjects: &[Subject]) -> Chain {
    let (root, leaf) = (&subjects[0], subjects.last().expect("there is one"));
    let trusted = root.signed_by(root);
    let sent: String = subjects.windows(2).rev().map(|pair| pair[1].signed_by(&pair[0])).collect();
    let sent = if sent.is_empty() { trusted.clone() } else { sent };
    Chain { trusted, sent, key: leaf.key.serialize_pem(), revoked: Vec::new() }
}

fn of(subjects: &[Subject], name: &'static str, verdict: Verdict) -> Case {
    (name, verdict, chain(subjects))
}

fn roots_and_leaves() -> Vec<Case> {
    vec![
        of(&[ca(), new()], "an ordinary chain", Accepted),
        of(&[new().no_ca(), new()], "root with CA:FALSE", Refused),
        of(&[new().only_signing(), new()], "root without basic constraints", Refused),
        of(&[ca().expired(), new()], "root expired", Refused),
        of(&[ca().not_yet_valid(), new()], "root not yet valid", Refused),
        of(&[ca().usage(SERVER_AUTH), new()], "root for servers only", Refused),
        of(&[ca().usage(CLIENT_AUTH), new()], "root for clients only", Accepted),
        of(&[ca().usage(ANY_USAGE), new()], "root for any usage", Accepted),
        of(&[ca().only_signing(), new()], "root without keyCertSign", Refused),
        of(&[ca().with(99, true, &[]), new()], "root with unknown critical extension", Refused),
        of(&[new().version_1(), new()], "root of version 1", Accepted),
        of(&[ca(), new().version_1()], "leaf of version 1", Accepted),
        of(&[ca(), ca()], "leaf with CA:TRUE", Accepted),
        of(&[ca(), new().expired()], "leaf expired", Refused),
        of(&[ca(), new().version_1().expired()], "leaf of version 1, expired", Refused),
        of(&[ca(), new().not_yet_valid()], "leaf not yet valid", Refused),
        of(&[ca(), new().usage(SERVER_AUTH)], "leaf for servers only", Refused),
        of(&[ca(), new().usage(ANY_USAGE)], "leaf for any usage", Accepted),
        of(&[ca(), new().with(15, true, &[5, 0x20])], "leaf for keyEncipherment only", Accepted),
        of(&[ca(), new().with(99, true, &[])], "leaf with unknown critical extension", Refused),
        of(&[ca(), new().with(99, false, &[])], "leaf with unknown extension", Accepted),
        of(&[ca(), new().no_ca().no_ca()], "leaf with one extension twice", Refused),
        of(&[ca(), new().with(37, false, &[1])], "leaf with malformed usage", Refused),
        of(&[new().no_ca()], "leaf itself trusted", Accepted),
        of(&[new().no_ca().expired()], "leaf itself trusted, expired", Refused),
        of(&[new().usage(SERVER_AUTH)], "leaf itself trusted, for servers only", Refused),
    ]
}

fn intermediates() -> Vec<Case> {
    let long: Vec<Subject> = (0..9).map(|_| ca()).collect();
    let explicit_policy = ca().with(36, true, &der(0x80, &[5]));
    vec![
        of(&[ca(), ca(), new()], "intermediate", Accepted),
        of(&long, "seven intermediates", Accepted),
        of(&[ca(), new().no_ca(), new()], "intermediate with CA:FALSE", Refused),
        of(&[ca(), new(), new()], "intermediate without basic constraints", Refused),
        of(&[ca(), new().version_1(), new()], "intermediate of version 1", Refused),
        of(&[ca(), ca().expired(), new()], "intermediate expired", Refused),
        of(&[ca(), ca().usage(SERVER_AUTH), new()], "intermediate for servers only", Refused),
        of(&[ca(), ca().only_signing(), new()], "intermediate without keyCertSign", Refused),
        of(&[new().ca_of_depth(0), new()], "root pathlen 0, no intermediate", Accepted),
        of(&[new().ca_of_depth(0), ca(), new()], "root pathlen 0, one intermediate", Refused),
        of(&[new().ca_of_depth(1), ca(), ca()], "root pathlen 1, leaf is a CA", Accepted),
        of(&[ca(), new().ca_of_depth(0), ca(), new()], "intermediate pathlen 0, one more", Refused),
        of(&[ca(), explicit_policy, new()], "requireExplicitPolicy", Stricter("issue it again")),
    ]
}

fn names() -> Vec<Case> {
    let named = |tag, name: &str| new().named(tag, name.as_bytes());
    let (dns, not_dns) = (|| ca().permits(DNS, b"a.org"), || ca().excludes(DNS, b"x.a.org"));
    let network = || ca().permits(IP, &[127, 0, 0, 0, 255, 0, 0, 0]);
    let (uris, mail) = (|| ca().permits(URI, b"a.org"), || ca().permits(EMAIL, b"a.org"));
    let directory = ca().permits(DIRECTORY, &distinguished("a"));
    vec![
        of(&[dns(), named(DNS, "x.A.org")], "permitted DNS name", Accepted),
        of(&[dns(), named(DNS, "xa.org")], "DNS name not permitted", Refused),
        of(&[dns(), new()], "constrained root, leaf without names", Accepted),
        of(&[dns(), ca(), named(DNS, "b.org")], "not permitted, by an intermediate", Refused),
        of(&[ca(), dns(), named(DNS, "b.org")], "not permitted by the intermediate", Refused),
        of(&[not_dns(), named(DNS, "y.x.a.org")], "excluded DNS name", Refused),
        of(&[not_dns(), named(DNS, "*.a.org")], "wildcard over an excluded name", Refused),
        of(&[network(), new().named(IP, &[127, 0, 0, 1])], "permitted address", Accepted),
        of(&[network(), new().named(IP, &[10, 0, 0, 1])], "address not permitted", Refused),
        of(&[uris(), named(URI, "spiffe://a.org/x")], "permitted URI", Accepted),
        of(&[uris(), named(URI, "spiffe://b.org/a.org")], "URI not permitted", Refused),
        of(&[mail(), named(EMAIL, "x@a.org")], "permitted email address", Accepted),
        of(&[mail(), named(EMAIL, "x@b.org")], "email address not permitted", Refused),
        of(&[directory, new()], "critical constraint on directory names", Refused),
    ]
}

/// Constraints and names that a careless comparison lets through.
fn odd_names() -> Vec<Case> {
    let named = |tag, name: &str| new().named(tag, name.as_bytes());
    let (bad, ten) = (|| named(DNS, "x.bad.org"), || new().named(IP, &[10, 0, 0, 1]));
    let prefix = [&[0; 10][..], &[255; 2]].concat();
    let mapped = || new().named(IP, &[&prefix[..], &[10, 0, 0, 1]].concat());
    let mapped_network = [&prefix[..], &[10, 0, 0, 0], &[255; 13], &[0; 3]].concat();
    let network = [10, 0, 0, 0, 255, 0, 0, 0];
    let (mail, not_mail) = (|| ca().permits(EMAIL, b"x.org"), || ca().excludes(EMAIL, b"a@x.org"));
    let below = |between, leaf, name, verdict| of(&[ca(), between, leaf], name, verdict);
    vec![
        below(ca().excludes(DNS, b"bad.org."), bad(), "constraint ends with a dot", Refused),
        below(ca().excludes(DNS, b" bad.org"), bad(), "constraint with a space", Refused),
        below(ca().excludes(URI, b"10.0.0.1"), new(), "address as constraint on URIs", Refused),
        below(ca().excludes(EMAIL, b"@x.org"), new(), "constraint without a mailbox", Refused),
        below(ca().excludes(IP, &[10, 0, 0, 1]), ten(), "constraint without a mask", Refused),
        below(ca().excludes(IP, &[10, 0, 1, 0, 255, 0, 255, 0]), ten(), "mask with a gap", Refused),
        below(ca().excludes(IP, &[11, 0, 0, 0, 255, 240, 0, 0]), ten(), "12-bit mask", Accepted),
        below(ca().excludes(IP, &mapped_network), mapped(), "excluded mapped address", Refused),
        below(ca().permits(IP, &network), mapped(), "mapped address, IPv4 permitted", Refused),
        below(not_mail(), named(EMAIL, "\"a\"@x.org"), "excluded mailbox in quotes", Refused),
        below(not_mail(), named(EMAIL, "\\a@x.org"), "excluded mailbox, escaped", Refused),
        below(mail(), named(EMAIL, "a@evil.org@x.org"), "email address with two @", Refused),
        below(mail(), named(EMAIL, "\"a@b\"@x.org"), "email address with @ in quotes", Accepted),
    ]
}

fn malformed() -> Vec<Case> {
    let (any, policy) = (der(6, &[85, 29, 32, 0]), der(6, &[42, 3]));
    let maps_any = ca().with(33, true, &der(SEQUENCE, &[any, policy.clone()].concat()));
    let policies = |count| ca().with(32, false, &der(SEQUENCE, &policy).repeat(count));
    let mut negative = new();
    negative.serial |= 1 << 31;
    vec![
        of(&[ca(), maps_any, new()], "mapping from anyPolicy", Refused),
        of(&[ca(), policies(1), new()], "one policy", Accepted),
        of(&[ca(), policies(2), new()], "one policy twice", Refused),
        of(&[ca(), new().with(19, true, &der(1, &[1])), new()], "CA:TRUE written as 1", Refused),
        of(&[ca(), negative], "negative serial", Refused),
        of(&[ca(), new().named(URI, b"spiffe://a..b/x")], "URI with an empty label", Refused),
        of(&[ca(), new().called(19, "*.a-b")], "PrintableString", Accepted),
        of(&[ca(), new().called(19, "a_b")], "PrintableString with _", Refused),
        of(&[ca(), new().called(28, "\0\0\0a")], "UniversalString", Refused),
        of(&[ca(), new().with(37, false, &[])], "empty list of usages", Accepted),
    ]
}

/// Chains in which not every certificate is signed by the one before it.
fn irregular() -> Vec<Case> {
    let with = |trusted: String, sent: String, leaf: &Subject| Chain {
        trusted,
        sent,
        key: leaf.key.serialize_pem(),
        revoked: Vec::new(),
    };
    let mut cases = Vec::new();
    let mut add = |name, verdict, make: &dyn Fn(&Subject, &Subject, &Subject) -> Chain| {
        cases.push((name, verdict, make(&ca(), &ca(), &new())));
    };
    let own = |one: &Subject| one.signed_by(one);
    add("unknown root, sent along", Refused, &|root, other, leaf| {
        with(own(root), leaf.signed_by(other) + &own(other), leaf)
    });
    add("name of the root, another key", Refused, &|root, other, leaf| {
        let mut forger = root.clone();
        forger.key = other.key.clone();
        with(own(root), leaf.signed_by(&forger), leaf)
    });
    add("client lacks the key", Refused, &|root, other, leaf| {
        with(own(root), leaf.signed_by(root), other)
    });
    add("intermediate not sent", Refused, &|root, between, leaf| {
        with(own(root), leaf.signed_by(between), leaf)
    });
    add("only the intermediate trusted", Accepted, &|root, between, leaf| {
        with(between.signed_by(root), leaf.signed_by(between), leaf)
    });
    add("expired root beside its renewal", Accepted, &|root, _, leaf| {
        with(own(&root.clone().expired()) + &own(root), leaf.signed_by(root), leaf)
    });
    add("unordered, with a stranger", Accepted, &|root, between, leaf| {
        let others = own(root) + &own(&ca()) + &between.signed_by(root);
        with(own(root), leaf.signed_by(between) + &others, leaf)
    });
    add("two CAs that sign each other", Refused, &|one, other, leaf| {
        with(own(&ca()), leaf.signed_by(one) + &one.signed_by(other) + &other.signed_by(one), leaf)
    });
    for (name, verdict, at) in [
        ("root revoked", Accepted, 0),
        ("intermediate revoked", Refused, 1),
        ("leaf revoked", Refused, 2),
    ] {
        let subjects = [ca(), ca(), new()];
        let revoked = vec![subjects[at].serial.into()];
        cases.push((name, verdict, Chain { revoked, ..chain(&subjects) }));
    }
    cases
}

/// Made by `openssl`, each with a root, a leaf and the key of the leaf.
fn of_openssl() -> Vec<Case> {
    let sections = include_str!("testdata/chains.pem").split("== ").skip(1);
    let cases = sections.map(|section| {
        let (name, pems) = section.split_once('\n').expect("a heading");
        let verdict = match name {
            "root with RSA of 1024 bits" => Stricter("give it one of RSA with 2048"),
            "SHA-512 with a key on P-256" => Stricter("sign it again with SHA-256"),
            "signed with SHA-1" => Refused,
            _ => Accepted,
        };
        let (trusted, rest) = pems.split_at(pems.rfind("-----BEGIN CERT").expect("a leaf"));
        let (trusted, sent, key) = (trusted.to_string(), rest.to_string(), rest.to_string());
        (name, verdict, Chain { trusted, sent, key, revoked: Vec::new() })
    });
    cases.collect()
}

fn cases() -> Vec<Case> {
    [
        roots_and_leaves(),
        intermediates(),
        names(),
        odd_names(),
        malformed(),
        irregular(),
        of_openssl(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Whether the owner of each chain is served. Both versions of TLS must agree.
async fn verdicts(binary: &Path, cases: &[Case]) -> Vec<bool> {
    let files = Files::new();
    let trusted: String = cases.iter().map(|(_, _, chain)| &chain.trusted[..]).collect();
    let revoked: Vec<u64> = cases.iter().flat_map(|(_, _, chain)| chain.revoked.clone()).collect();
    // etcd's gateway calls its own server with the server's certificate.
    fs::write(files.path("ca.crt"), trusted + &files.ca.pem()).expect("written");
    fs::write(files.path("crl"), files.ca.revoke(&revoked)).expect("written");
    let flags = [files.flags("", 1), vec![files.flag("client-crl-file", "crl")]].concat();
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let mut cluster = Cluster::prepare(binary, 1, &flags).expect("free ports");
    secure(&mut cluster.members[0].client_url);
    cluster.spawn(0).expect("it starts");
    cluster.wait_ready(0, 3 * LIMIT).expect("it serves");
    let at = address(&cluster.members[0].client_url);
    let mut verdicts = Vec::new();
    for (name, _, chain) in cases {
        let sent = certificate::read_all(chain.sent.as_bytes()).expect("certificates");
        let key = PrivateKeyDer::from_pem_slice(chain.key.as_bytes()).expect("a key");
        let key = provider::all().key_provider.load_private_key(key).expect("a known key");
        let own = Arc::new(SingleCertAndKey::from(CertifiedKey::new(sent, key)));
        let mut served = Vec::new();
        for version in [&TLS12, &TLS13] {
            let mut client = Client::of_versions(&files.ca, None, &[version]);
            client.0.client_auth_cert_resolver = own.clone();
            served.push(client.is_served(&at).await);
        }
        // etcd 3.4 has no TLS 1.3.
        let is_ours = binary.ends_with("detcd");
        assert!(served[0] == served[1] || !is_ours, "{name}: {served:?}");
        verdicts.push(served[0]);
    }
    verdicts
}

#[tokio::test]
async fn chains_are_checked_as_etcd_checks_them() {
    /// Go learnt these rules after the version that Debian builds its etcd with.
    const DEPEND_ON_GO: [&str; 4] = [
        "wildcard over an excluded name",
        "requireExplicitPolicy",
        "one policy twice",
        "negative serial",
    ];
    let cases = cases();
    let own = std::env::var_os("DETCD_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_detcd").into());
    let ours = verdicts(Path::new(&own), &cases).await;
    let theirs = match std::env::var_os("DETCD_ETCD") {
        Some(etcd) => Some(verdicts(Path::new(&etcd), &cases).await),
        None => None,
    };
    let (word, mut wrong) =
        (|is_served| if is_served { "accepted" } else { "refused" }, Vec::new());
    for (at, (name, verdict, _)) in cases.iter().enumerate() {
        let etcd = theirs.as_ref().map(|theirs| theirs[at]);
        println!("{name:42} detcd: {:8} etcd: {}", word(ours[at]), etcd.map_or("-", word));
        let etcd = etcd.filter(|_| !DEPEND_ON_GO.contains(name));
        if ours[at] != (*verdict == Accepted) || etcd == Some(*verdict == Refused) {
            wrong.push(name);
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// How a member checks another one that it calls as `x.a.org`.
fn as_server(chain: &Chain) -> Result<(), String> {
    let files = Files::new();
    fs::write(files.path("ca.crt"), &chain.trusted).expect("written");
    let trusted_ca_file = files.path("ca.crt").display().to_string();
    let checks = Checks::new(&PortTls { trusted_ca_file, ..PortTls::default() })
        .map_err(|error| error.to_string())?;
    let sent = certificate::read_all(chain.sent.as_bytes()).map_err(|error| error.to_string())?;
    let name = ServerName::try_from("x.a.org").expect("a name");
    let verified = checks.verify_server_cert(&sent[0], &sent[1..], &name, &[], UnixTime::now());
    verified.map(drop).map_err(|error| error.to_string())
}

#[test]
fn a_server_needs_its_name_and_a_root_that_may_sign_for_servers() {
    let server = || new().named(DNS, b"x.a.org");
    assert_eq!(as_server(&chain(&[ca().usage(SERVER_AUTH), server().ca()])), Ok(()));
    for subjects in [
        [new().no_ca(), server()],
        [ca().expired(), server()],
        [ca().usage(CLIENT_AUTH), server()],
        [ca(), server().usage(CLIENT_AUTH)],
        [ca(), new().named(DNS, b"y.a.org")],
        [ca(), new().version_1()],
    ] {
        as_server(&chain(&subjects)).expect_err("it is refused");
    }
}

#[test]
fn no_work_is_spent_on_what_a_client_has_signed() {
    let root = ca();
    let client = new().no_ca();
    let homemade = ca();
    let impostor = Subject::new().called(UTF8, &homemade.name);
    let sent = new().signed_by(&impostor) + &homemade.signed_by(&client) + &client.signed_by(&root);

    // If the leaf's wrong signature were examined, the reason would be an unknown issuer.
    let reason = as_server(&Chain { sent, ..chain(&[root, client]) }).expect_err("it is refused");
    assert!(reason.contains("lacks basicConstraints"), "{reason}");
}

#[test]
fn the_search_among_cas_of_one_name_is_bounded() {
    let with_namesakes = |count: usize| {
        let mut subjects = vec![ca()];
        subjects.extend((0..count).map(|_| ca().called(UTF8, "same")));
        subjects.push(new().named(DNS, b"x.a.org"));
        as_server(&chain(&subjects))
    };

    assert_eq!(with_namesakes(20), Ok(()));
    with_namesakes(101).expect_err("the search ends first");
}

#[test]
fn where_etcd_would_accept_the_reason_names_the_certificate_and_the_remedy() {
    for (name, verdict, chain) in cases() {
        let Stricter(remedy) = verdict else { continue };
        let reason = as_server(&chain).expect_err(name);
        assert!(reason.contains("the certificate \"") && reason.contains(remedy), "{reason}");
    }
}

#[tokio::test]
async fn the_log_names_a_root_that_may_not_sign_and_version_1_serves_detcdctl() {
    let files = Files::new();
    let (root, old) = (new().no_ca(), chain(&[ca(), new().version_1()]));
    let forged = chain(&[root.clone(), new()]);
    let trusted = files.ca.pem() + &forged.trusted + &old.trusted;
    fs::write(files.path("ca.crt"), trusted).expect("written");
    let cluster = start(1, &files.flags("", 1), |member| secure(&mut member.client_url));
    let puts = |chain: &Chain| {
        fs::write(files.path("own.pem"), chain.sent.clone() + &chain.key).expect("written");
        let mut command = std::process::Command::new(harness::binary("detcdctl"));
        command.args(["cert", "key"].map(|flag| files.flag(flag, "own.pem")));
        command.args([&files.flag("cacert", "ca.crt"), "--endpoints", &cluster.endpoints()[0]]);
        command.args(["put", "a", "b"]).run().status.success()
    };
    assert!(puts(&old) && !puts(&forged));
    let log = cluster.log(0).expect("a log");
    assert!(log.contains(&root.name) && log.contains("is not a CA"), "{log}");
}
