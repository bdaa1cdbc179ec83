//! Tests a table of certificate chains against detcd and the etcd binary in `DETCD_ETCD`.
//!
//! `cargo test --test server tls::chains -- --nocapture` prints the table.

use crate::tls::ca::{Client, TIMEOUT};
use crate::tls::files::Files;
use crate::tls::issuer::{
    ANY_USAGE, AUTHORITY_KEY_ID, BASIC_CONSTRAINTS, BOOLEAN, CLIENT_AUTH, CONSTRUCTED, DIRECTORY,
    DNS, EMAIL, EXTENDED_KEY_USAGE, IP, KEY_USAGE, NAME_CONSTRAINTS, OID, POLICIES,
    POLICY_CONSTRAINTS, POLICY_MAPPINGS, PRINTABLE, SEQUENCE, SERVER_AUTH, Subject, UNIVERSAL,
    UNKNOWN, URI, UTF8, common_name, der, distinguished,
};
use crate::tls::members::{address_of, start_with_client_tls, use_https};
use Verdict::{Accepted, Rejected, Stricter};
use detcd_config::PortTls;
use detcd_net::tls::{CertificatePolicy, certificate};
use harness::{Cluster, Run};
use std::path::Path;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::version::{TLS12, TLS13};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Accepted,
    Rejected,
    /// Accepted by etcd but rejected by detcd, whose error suggests this fix.
    Stricter(&'static str),
}

/// The files of one case, in PEM.
struct Chain {
    trusted: String,
    sent: String,
    key: String,
    revoked: Vec<u64>,
}

impl Chain {
    /// The client sends `sent`, and has the key of `owner`.
    fn new(trusted: String, sent: String, owner: &Subject) -> Chain {
        Chain { trusted, sent, key: owner.key.serialize_pem(), revoked: Vec::new() }
    }
}

/// One row of the table.
struct Case {
    name: &'static str,
    verdict: Verdict,
    chain: Chain,
}

/// A certificate without extensions.
fn plain() -> Subject {
    Subject::new()
}

fn ca() -> Subject {
    Subject::new().ca()
}

/// A leaf with this alternative name.
fn named(tag: u8, name: &str) -> Subject {
    plain().named(tag, name.as_bytes())
}

fn self_signed(subject: &Subject) -> String {
    subject.signed_by(subject)
}

/// Builds a chain in which each subject signs the next. The first is trusted, and the client sends
/// the rest.
fn chain(subjects: &[Subject]) -> Chain {
    let root = &subjects[0];
    let leaf = subjects.last().unwrap();
    let trusted = root.signed_by(root);
    let sent: String = subjects.windows(2).rev().map(|pair| pair[1].signed_by(&pair[0])).collect();
    // With a single subject, the client presents the trusted certificate itself.
    let sent = if sent.is_empty() { trusted.clone() } else { sent };
    Chain::new(trusted, sent, leaf)
}

fn case(name: &'static str, verdict: Verdict, subjects: &[Subject]) -> Case {
    Case { name, verdict, chain: chain(subjects) }
}

/// A case whose chain is put together by hand, from two new CAs and a new leaf.
fn custom(
    name: &'static str,
    verdict: Verdict,
    make: fn(&Subject, &Subject, &Subject) -> Chain,
) -> Case {
    Case { name, verdict, chain: make(&ca(), &ca(), &plain()) }
}

fn roots_and_leaves() -> Vec<Case> {
    vec![
        case("an ordinary chain", Accepted, &[ca(), plain()]),
        case("root with CA:FALSE", Rejected, &[plain().no_ca(), plain()]),
        case("root without basic constraints", Rejected, &[plain().only_signing(), plain()]),
        case("root expired", Rejected, &[ca().expired(), plain()]),
        case("root not yet valid", Rejected, &[ca().not_yet_valid(), plain()]),
        case("root for servers only", Rejected, &[ca().usage(SERVER_AUTH), plain()]),
        case("root for clients only", Accepted, &[ca().usage(CLIENT_AUTH), plain()]),
        case("root for any usage", Accepted, &[ca().usage(ANY_USAGE), plain()]),
        case("root without keyCertSign", Rejected, &[ca().only_signing(), plain()]),
        case(
            "root with unknown critical extension",
            Rejected,
            &[ca().critical(UNKNOWN, &[]), plain()],
        ),
        case("root of version 1", Accepted, &[plain().version_1(), plain()]),
        case("leaf of version 1", Accepted, &[ca(), plain().version_1()]),
        case("leaf with CA:TRUE", Accepted, &[ca(), ca()]),
        case("leaf expired", Rejected, &[ca(), plain().expired()]),
        case("leaf of version 1, expired", Rejected, &[ca(), plain().version_1().expired()]),
        case("leaf not yet valid", Rejected, &[ca(), plain().not_yet_valid()]),
        case("leaf for servers only", Rejected, &[ca(), plain().usage(SERVER_AUTH)]),
        case("leaf for any usage", Accepted, &[ca(), plain().usage(ANY_USAGE)]),
        case(
            "leaf for keyEncipherment only",
            Accepted,
            &[ca(), plain().critical(KEY_USAGE, &[5, 0x20])],
        ),
        case(
            "leaf with unknown critical extension",
            Rejected,
            &[ca(), plain().critical(UNKNOWN, &[])],
        ),
        case("leaf with unknown extension", Accepted, &[ca(), plain().optional(UNKNOWN, &[])]),
        case("leaf with one extension twice", Rejected, &[ca(), plain().no_ca().no_ca()]),
        case(
            "leaf with malformed usage",
            Rejected,
            &[ca(), plain().optional(EXTENDED_KEY_USAGE, &[1])],
        ),
        case("leaf itself trusted", Accepted, &[plain().no_ca()]),
        case("leaf itself trusted, expired", Rejected, &[plain().no_ca().expired()]),
        case("leaf itself trusted, for servers only", Rejected, &[plain().usage(SERVER_AUTH)]),
    ]
}

fn intermediates() -> Vec<Case> {
    let long: Vec<Subject> = (0..9).map(|_| ca()).collect();
    let with_policy =
        |subject: Subject| subject.optional(POLICIES, &der(SEQUENCE, &der(OID, &[42, 3])));
    let requires_policy = with_policy(ca()).critical(POLICY_CONSTRAINTS, &der(0x80, &[0]));
    let explicit_policy = ca().critical(POLICY_CONSTRAINTS, &der(0x80, &[5]));
    vec![
        case("intermediate", Accepted, &[ca(), ca(), plain()]),
        case("seven intermediates", Accepted, &long),
        case("intermediate with CA:FALSE", Rejected, &[ca(), plain().no_ca(), plain()]),
        case("intermediate without basic constraints", Rejected, &[ca(), plain(), plain()]),
        case("intermediate of version 1", Rejected, &[ca(), plain().version_1(), plain()]),
        case("intermediate expired", Rejected, &[ca(), ca().expired(), plain()]),
        case("intermediate for servers only", Rejected, &[ca(), ca().usage(SERVER_AUTH), plain()]),
        case("intermediate without keyCertSign", Rejected, &[ca(), ca().only_signing(), plain()]),
        case("root pathlen 0, no intermediate", Accepted, &[plain().ca_of_depth(0), plain()]),
        case(
            "root pathlen 0, one intermediate",
            Rejected,
            &[plain().ca_of_depth(0), ca(), plain()],
        ),
        case("root pathlen 1, leaf is a CA", Accepted, &[plain().ca_of_depth(1), ca(), ca()]),
        case(
            "intermediate pathlen 0, one more",
            Rejected,
            &[ca(), plain().ca_of_depth(0), ca(), plain()],
        ),
        case(
            "required policy is missing",
            Rejected,
            &[ca(), ca().critical(POLICY_CONSTRAINTS, &der(0x80, &[0])), plain()],
        ),
        case(
            "required policy is present",
            Accepted,
            &[ca(), requires_policy, with_policy(plain())],
        ),
        case("requireExplicitPolicy", Accepted, &[ca(), explicit_policy, plain()]),
    ]
}

fn dns_ca() -> Subject {
    ca().permits(DNS, b"a.org")
}

fn bad_org() -> Subject {
    named(DNS, "x.bad.org")
}

fn ip_10() -> Subject {
    plain().named(IP, &[10, 0, 0, 1])
}

fn loopback_ca() -> Subject {
    ca().permits(IP, &[127, 0, 0, 0, 255, 0, 0, 0])
}

fn uri_ca() -> Subject {
    ca().permits(URI, b"a.org")
}

fn email_ca() -> Subject {
    ca().permits(EMAIL, b"a.org")
}

/// Name constraints: a CA may sign only for some names.
fn names() -> Vec<Case> {
    let two_names = plain().with_name(der(SEQUENCE, &["a", "root"].map(common_name).concat()));
    let directory = ca().permits(DIRECTORY, &distinguished("a"));
    vec![
        case("permitted DNS name", Accepted, &[dns_ca(), named(DNS, "x.A.org")]),
        case("DNS name not permitted", Rejected, &[dns_ca(), named(DNS, "xa.org")]),
        case("constrained root, leaf without names", Accepted, &[dns_ca(), plain()]),
        case("not permitted, by an intermediate", Rejected, &[dns_ca(), ca(), named(DNS, "b.org")]),
        case("not permitted by the intermediate", Rejected, &[ca(), dns_ca(), named(DNS, "b.org")]),
        case(
            "excluded DNS name",
            Rejected,
            &[ca().excludes(DNS, b"x.a.org"), named(DNS, "y.x.a.org")],
        ),
        case(
            "wildcard over an excluded name",
            Rejected,
            &[ca().excludes(DNS, b"x.a.org"), named(DNS, "*.a.org")],
        ),
        case("permitted address", Accepted, &[loopback_ca(), plain().named(IP, &[127, 0, 0, 1])]),
        case("address not permitted", Rejected, &[loopback_ca(), ip_10()]),
        case("permitted URI", Accepted, &[uri_ca(), named(URI, "spiffe://a.org/x")]),
        case("URI not permitted", Rejected, &[uri_ca(), named(URI, "spiffe://b.org/a.org")]),
        case("permitted email address", Accepted, &[email_ca(), named(EMAIL, "x@a.org")]),
        case("email address not permitted", Rejected, &[email_ca(), named(EMAIL, "x@b.org")]),
        case("critical constraint on directory names", Rejected, &[directory.clone(), plain()]),
        case("second common name after a permitted one", Rejected, &[directory, two_names]),
        case(
            "URI below an excluded host",
            Rejected,
            &[ca().excludes(URI, b"a.org"), named(URI, "spiffe://x.A.org:1/x")],
        ),
        case(
            "URI outside an excluded host",
            Accepted,
            &[ca().excludes(URI, b"a.org"), named(URI, "spiffe://xa.org/x")],
        ),
        case(
            "all URIs excluded",
            Rejected,
            &[ca().excludes(URI, b""), named(URI, "spiffe://a.org")],
        ),
    ]
}

/// A case with this intermediate and this leaf below an ordinary root.
fn below(name: &'static str, verdict: Verdict, intermediate: Subject, leaf: Subject) -> Case {
    case(name, verdict, &[ca(), intermediate, leaf])
}

/// Name constraints and names that a naive comparison would wrongly accept.
fn odd_names() -> Vec<Case> {
    // IPv4-mapped IPv6 addresses begin with `::ffff:`. A constraint is an address and its mask.
    let prefix = [&[0; 10][..], &[255; 2]].concat();
    let mapped_address = [&prefix[..], &[10, 0, 0, 1]].concat();
    let mapped_network = [&prefix[..], &[10, 0, 0, 0], &[255; 13], &[0; 3]].concat();
    let network = [10, 0, 0, 0, 255, 0, 0, 0];
    vec![
        below("constraint ends with a dot", Rejected, ca().excludes(DNS, b"bad.org."), bad_org()),
        below("constraint is a dot", Rejected, ca().excludes(DNS, b"."), bad_org()),
        below("constraint with a space", Rejected, ca().excludes(DNS, b" bad.org"), bad_org()),
        below("address as constraint on URIs", Rejected, ca().excludes(URI, b"10.0.0.1"), plain()),
        below("constraint without a mailbox", Rejected, ca().excludes(EMAIL, b"@x.org"), plain()),
        below("constraint without a mask", Rejected, ca().excludes(IP, &[10, 0, 0, 1]), ip_10()),
        below(
            "mask with a gap",
            Rejected,
            ca().excludes(IP, &[10, 0, 1, 0, 255, 0, 255, 0]),
            ip_10(),
        ),
        below("12-bit mask", Accepted, ca().excludes(IP, &[11, 0, 0, 0, 255, 240, 0, 0]), ip_10()),
        below(
            "excluded mapped address",
            Rejected,
            ca().excludes(IP, &mapped_network),
            plain().named(IP, &mapped_address),
        ),
        below(
            "mapped address, IPv4 permitted",
            Rejected,
            ca().permits(IP, &network),
            plain().named(IP, &mapped_address),
        ),
        below(
            "excluded mailbox in quotes",
            Rejected,
            ca().excludes(EMAIL, b"a@x.org"),
            named(EMAIL, "\"a\"@x.org"),
        ),
        below(
            "excluded mailbox, escaped",
            Rejected,
            ca().excludes(EMAIL, b"a@x.org"),
            named(EMAIL, "\\a@x.org"),
        ),
        below(
            "email address with two @",
            Rejected,
            ca().permits(EMAIL, b"x.org"),
            named(EMAIL, "a@evil.org@x.org"),
        ),
        below(
            "email address with @ in quotes",
            Stricter("reissue it"),
            ca().permits(EMAIL, b"x.org"),
            named(EMAIL, "\"a@b\"@x.org"),
        ),
    ]
}

fn malformed() -> Vec<Case> {
    let any = der(OID, &[85, 29, 32, 0]);
    let policy = der(OID, &[42, 3]);
    let maps_any = ca().critical(POLICY_MAPPINGS, &der(SEQUENCE, &[any, policy.clone()].concat()));
    let policies = der(SEQUENCE, &policy);
    // Byte 2 is the tag of the name's first set.
    let mut primitive_set = distinguished("a");
    primitive_set[2] ^= CONSTRUCTED;
    let mut negative = plain();
    negative.serial |= 1 << 31;
    let any_host = der(SEQUENCE, &der(DNS, b"org"));
    // Byte 1 is the length, which then exceeds the contents.
    let mut exclusions = der(0xa1, &der(SEQUENCE, &der(DNS, b"bad.org")));
    exclusions[1] += 1;
    vec![
        below(
            "exclusions with an excessive length",
            Rejected,
            ca().critical(NAME_CONSTRAINTS, &[der(0xa0, &any_host), exclusions].concat()),
            bad_org(),
        ),
        case("mapping from anyPolicy", Rejected, &[ca(), maps_any, plain()]),
        case("one policy", Accepted, &[ca(), ca().optional(POLICIES, &policies), plain()]),
        case(
            "one policy twice",
            Rejected,
            &[ca(), ca().optional(POLICIES, &policies.repeat(2)), plain()],
        ),
        case(
            "CA:TRUE written as 1",
            Rejected,
            &[ca(), plain().critical(BASIC_CONSTRAINTS, &der(BOOLEAN, &[1])), plain()],
        ),
        case("subject in a primitive set", Rejected, &[ca(), plain().with_name(primitive_set)]),
        case("negative serial", Rejected, &[ca(), negative]),
        case("URI with an empty label", Rejected, &[ca(), plain().named(URI, b"spiffe://a..b/x")]),
        case("PrintableString", Accepted, &[ca(), plain().with_common_name(PRINTABLE, "*.a-b")]),
        case(
            "PrintableString with _",
            Rejected,
            &[ca(), plain().with_common_name(PRINTABLE, "a_b")],
        ),
        case("UniversalString", Rejected, &[ca(), plain().with_common_name(UNIVERSAL, "\0\0\0a")]),
        case("empty list of usages", Accepted, &[ca(), plain().optional(EXTENDED_KEY_USAGE, &[])]),
    ]
}

/// Chains in which not every certificate is signed by the one before it.
fn irregular() -> Vec<Case> {
    let mut cases = vec![
        custom("unknown root, sent along", Rejected, |root, other, leaf| {
            Chain::new(self_signed(root), leaf.signed_by(other) + &self_signed(other), leaf)
        }),
        custom("name of the root, another key", Rejected, |root, other, leaf| {
            let mut forger = root.clone();
            forger.key = other.key.clone();
            Chain::new(self_signed(root), leaf.signed_by(&forger), leaf)
        }),
        custom("client lacks the key", Rejected, |root, other, leaf| {
            Chain::new(self_signed(root), leaf.signed_by(root), other)
        }),
        custom("intermediate not sent", Rejected, |root, intermediate, leaf| {
            Chain::new(self_signed(root), leaf.signed_by(intermediate), leaf)
        }),
        custom("only the intermediate trusted", Accepted, |root, intermediate, leaf| {
            Chain::new(intermediate.signed_by(root), leaf.signed_by(intermediate), leaf)
        }),
        custom("expired root and its renewal", Accepted, |root, _, leaf| {
            Chain::new(
                self_signed(&root.clone().expired()) + &self_signed(root),
                leaf.signed_by(root),
                leaf,
            )
        }),
        custom("unordered, with an unrelated CA", Accepted, |root, intermediate, leaf| {
            let others = self_signed(root) + &self_signed(&ca()) + &intermediate.signed_by(root);
            Chain::new(self_signed(root), leaf.signed_by(intermediate) + &others, leaf)
        }),
        custom("two CAs that sign each other", Rejected, |one, other, leaf| {
            Chain::new(
                self_signed(&ca()),
                leaf.signed_by(one) + &one.signed_by(other) + &other.signed_by(one),
                leaf,
            )
        }),
    ];

    for (name, verdict, at) in [
        ("root revoked", Accepted, 0),
        ("intermediate revoked", Rejected, 1),
        ("leaf revoked", Rejected, 2),
    ] {
        let subjects = [ca(), ca(), plain()];
        let revoked = vec![subjects[at].serial.into()];
        cases.push(Case { name, verdict, chain: Chain { revoked, ..chain(&subjects) } });
    }
    cases
}

/// A CA with the same name as `other`, but a different key.
fn same_name_ca(other: &Subject) -> Subject {
    ca().with_name(other.name.clone())
}

/// Chains that arise when a CA is renewed or replaced, or that reuse a name for another reason.
fn rotations() -> Vec<Case> {
    vec![
        custom("second of two roots with one name", Accepted, |root, _, leaf| {
            let trusted = self_signed(&same_name_ca(root)) + &self_signed(root);
            Chain::new(trusted, leaf.signed_by(root), leaf)
        }),
        custom("second of two intermediates with one name", Accepted, |root, issuer, leaf| {
            let intermediates = same_name_ca(issuer).signed_by(root) + &issuer.signed_by(root);
            Chain::new(self_signed(root), leaf.signed_by(issuer) + &intermediates, leaf)
        }),
        custom("new root, cross-signed by the old one", Accepted, |old, new, leaf| {
            let sent = leaf.signed_by(new) + &self_signed(new) + &new.signed_by(old);
            Chain::new(self_signed(old), sent, leaf)
        }),
        case(
            "root renewed with a new key ID",
            Accepted,
            &[ca().key_ids(2, 2), plain().key_ids(3, 1)],
        ),
        case(
            "root renewed with a new serial",
            Accepted,
            &[ca(), plain().optional(AUTHORITY_KEY_ID, &der(0x82, &[1]))],
        ),
        case("leaf with its root's name", Accepted, &with_one_name(ca(), plain())),
        case(
            "leaf with its expired root's name",
            Rejected,
            &with_one_name(ca().expired(), plain()),
        ),
        case(
            "expired leaf with its root's name",
            Rejected,
            &with_one_name(ca(), plain().expired()),
        ),
        case("leaf with a non-CA's name", Rejected, &with_one_name(plain().no_ca(), plain())),
        case(
            "leaf with its root's name, not permitted",
            Rejected,
            &with_one_name(dns_ca(), bad_org()),
        ),
        custom("self-signed with the root's name", Rejected, |root, _, _| {
            let forger = same_name_ca(root);
            Chain::new(self_signed(root), self_signed(&forger), &forger)
        }),
    ]
}

/// Gives a certificate an authority key identifier with a serial number that its issuer no longer
/// has, as after a renewal by easy-rsa.
fn outdated(subject: Subject) -> Subject {
    subject.optional(AUTHORITY_KEY_ID, &der(0x82, &[1]))
}

/// Chains with intermediates, in which a key identifier does not match the issuer or is missing.
fn key_identifiers() -> Vec<Case> {
    let renewed = || outdated(ca());
    let [root, cross_signed] = with_one_name(ca(), ca());
    let [v1_root, v1_leaf] = with_one_name(ca(), plain().version_1());
    let policy = der(SEQUENCE, &der(OID, &[42, 3]));
    let requires_policy = |ca: Subject| ca.critical(POLICY_CONSTRAINTS, &der(0x80, &[0]));
    let in_a_org = || named(DNS, "x.a.org");
    vec![
        case("renewed root, new serial", Accepted, &[ca(), renewed(), plain()]),
        case(
            "renewed root, new key ID",
            Accepted,
            &[ca().key_ids(2, 2), ca().key_ids(3, 1), plain()],
        ),
        case("renewed intermediate", Accepted, &[ca(), ca(), outdated(plain())]),
        case("all CAs renewed", Accepted, &[ca(), renewed(), renewed(), outdated(plain())]),
        case(
            "cross-signed without key IDs",
            Accepted,
            &[root.clone(), cross_signed.clone(), plain()],
        ),
        case("cross-signed, with an intermediate", Accepted, &[root, cross_signed, ca(), plain()]),
        custom("renewed root, the old one sent along", Accepted, |root, issuer, leaf| {
            let old_root = self_signed(&root.clone().expired());
            let intermediate = outdated(issuer.clone()).signed_by(root);
            Chain::new(self_signed(root), leaf.signed_by(issuer) + &old_root + &intermediate, leaf)
        }),
        custom("renewed intermediate, the old one sent along", Accepted, |root, issuer, leaf| {
            let old = issuer.clone().key_ids(2, 1).expired().signed_by(root);
            let new = issuer.clone().key_ids(3, 1).signed_by(root);
            let sent = leaf.clone().key_ids(4, 2).signed_by(issuer) + &old + &new;
            Chain::new(self_signed(root), sent, leaf)
        }),
        custom("renewed root, forged intermediate", Rejected, |root, issuer, leaf| {
            let forged = outdated(issuer.clone()).signed_by(&same_name_ca(root));
            Chain::new(self_signed(root), leaf.signed_by(issuer) + &forged, leaf)
        }),
        custom("renewed root, forged leaf", Rejected, |root, issuer, leaf| {
            let intermediate = outdated(issuer.clone()).signed_by(root);
            let sent = leaf.signed_by(&same_name_ca(issuer)) + &intermediate;
            Chain::new(self_signed(root), sent, leaf)
        }),
        case("renewed root, expired", Rejected, &[ca().expired(), renewed(), plain()]),
        case("renewed root, not a CA", Rejected, &[plain().no_ca(), renewed(), plain()]),
        case(
            "renewed root, for servers only",
            Rejected,
            &[ca().usage(SERVER_AUTH), renewed(), plain()],
        ),
        case("renewed root, pathlen 0", Rejected, &[plain().ca_of_depth(0), renewed(), plain()]),
        case("renewed root, pathlen 1", Accepted, &[plain().ca_of_depth(1), renewed(), plain()]),
        case("renewed root, name not permitted", Rejected, &[dns_ca(), renewed(), bad_org()]),
        case(
            "renewed root, name permitted",
            Stricter("reissue"),
            &[dns_ca(), renewed(), in_a_org()],
        ),
        case("version 1 with its root's name as a CA", Rejected, &[v1_root, v1_leaf, plain()]),
        below("renewed root, CA:FALSE", Rejected, outdated(plain().no_ca()), plain()),
        below("renewed root, no keyCertSign", Rejected, renewed().only_signing(), plain()),
        below("renewed root, intermediate expired", Rejected, renewed().expired(), plain()),
        below("renewed root, leaf expired", Rejected, renewed(), plain().expired()),
        below(
            "renewed root, unknown extension",
            Rejected,
            renewed().critical(UNKNOWN, &[]),
            plain(),
        ),
        below("renewed root, constraint obeyed", Accepted, outdated(dns_ca()), in_a_org()),
        below("renewed root, constraint violated", Rejected, outdated(dns_ca()), bad_org()),
        below("renewed intermediate, expired", Rejected, ca().expired(), outdated(plain())),
        below("renewed intermediate, name not permitted", Rejected, dns_ca(), outdated(bad_org())),
        below("renewed root, policy missing", Rejected, requires_policy(renewed()), plain()),
        case(
            "renewed root, policy missing above",
            Rejected,
            &[
                ca(),
                renewed(),
                requires_policy(ca().optional(POLICIES, &policy)),
                plain().optional(POLICIES, &policy),
            ],
        ),
    ]
}

/// A root and a leaf that has been given the root's name.
fn with_one_name(root: Subject, leaf: Subject) -> [Subject; 2] {
    let leaf = leaf.with_name(root.name.clone());
    [root, leaf]
}

/// Cases generated with `openssl` or `certtool`, each with a root, a leaf and the leaf's key.
fn made_by_openssl() -> Vec<Case> {
    let sections = include_str!("testdata/chains.pem").split("== ").skip(1);
    let cases = sections.map(|section| {
        let (name, pems) = section.split_once('\n').unwrap();
        let verdict = match name {
            "root with RSA of 1024 bits" => Stricter("use RSA with 2048"),
            "signed with SHA-1" => Rejected,
            _ => Accepted,
        };
        let (trusted, rest) = pems.split_at(pems.rfind("-----BEGIN CERT").unwrap());
        let trusted = trusted.to_string();
        let sent = rest.to_string();
        let key = rest.to_string();
        Case { name, verdict, chain: Chain { trusted, sent, key, revoked: Vec::new() } }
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
        rotations(),
        key_identifiers(),
        made_by_openssl(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Returns whether a client presenting each chain is served. TLS 1.2 and 1.3 must agree.
async fn verdicts(binary: &Path, cases: &[Case]) -> Vec<bool> {
    let files = Files::new();
    let trusted: String = cases.iter().map(|case| &case.chain.trusted[..]).collect();
    let revoked: Vec<u64> = cases.iter().flat_map(|case| case.chain.revoked.clone()).collect();
    // etcd's gateway calls its own server with the server's certificate.
    files.write("ca.crt", trusted + &files.ca.pem());
    files.write("crl", files.ca.revoke(&revoked));

    let flags = [files.client_port_flags(), vec![files.flag("client-crl-file", "crl")]].concat();
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let mut cluster = Cluster::prepare(binary, 1, &flags).unwrap();
    use_https(&mut cluster.members[0].client_url);
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, 3 * TIMEOUT).unwrap();
    let address = address_of(&cluster.members[0].client_url);

    let mut verdicts = Vec::new();
    for Case { name, chain, .. } in cases {
        let mut served = Vec::new();
        for version in [&TLS12, &TLS13] {
            let client = Client::with_versions(&files.ca, None, &[version]);
            served.push(client.presenting(&chain.sent, &chain.key).is_served(&address).await);
        }

        // etcd 3.4 has no TLS 1.3.
        let is_ours = binary.ends_with("detcd");
        assert!(served[0] == served[1] || !is_ours, "{name}: {served:?}");
        verdicts.push(served[0]);
    }
    verdicts
}

fn describe(is_served: bool) -> &'static str {
    if is_served { "accepted" } else { "rejected" }
}

/// A real member accepts or rejects each client chain as the table specifies. If `DETCD_ETCD` is
/// set, the table is also checked against etcd.
#[tokio::test]
async fn chains_are_checked_as_etcd_checks_them() {
    /// etcd's verdict on these cases depends on the version of Go that built it.
    const DEPEND_ON_GO: [&str; 9] = [
        "renewed root, policy missing",
        "renewed root, policy missing above",
        "required policy is present",
        "mapping from anyPolicy",
        "required policy is missing",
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

    let mut wrong = Vec::new();
    for (at, Case { name, verdict, .. }) in cases.iter().enumerate() {
        let etcd = theirs.as_ref().map(|theirs| theirs[at]);
        println!("{name:42} detcd: {:8} etcd: {}", describe(ours[at]), etcd.map_or("-", describe));

        let is_ours_wrong = ours[at] != (*verdict == Accepted);
        // etcd should accept everything but `Rejected` cases, including the `Stricter` ones.
        let is_etcd_different = etcd == Some(*verdict == Rejected);
        if is_ours_wrong || (is_etcd_different && !DEPEND_ON_GO.contains(name)) {
            wrong.push(name);
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Verifies a chain as a member does when dialing a peer at `x.a.org`.
fn verify_server(chain: &Chain) -> anyhow::Result<()> {
    let files = Files::new();
    files.write("ca.crt", &chain.trusted);
    let trusted_ca_file = files.path("ca.crt").display().to_string();
    let checks = CertificatePolicy::new(&PortTls { trusted_ca_file, ..PortTls::default() })?;

    let sent = certificate::read_all(chain.sent.as_bytes())?;
    let name = ServerName::try_from("x.a.org").unwrap();
    checks.verify_server_cert(&sent[0], &sent[1..], &name, &[], UnixTime::now())?;
    Ok(())
}

/// A member that dials another accepts its certificate only if it has the dialed name, may be used
/// by a server, and comes from a valid CA that may sign for servers.
#[test]
fn server_certificate_needs_a_matching_name_and_server_auth_root() {
    verify_server(&chain(&[ca().usage(SERVER_AUTH), named(DNS, "x.a.org").ca()]))
        .expect("chain should be accepted");

    for subjects in [
        [plain().no_ca(), named(DNS, "x.a.org")],
        [ca().expired(), named(DNS, "x.a.org")],
        [ca().usage(CLIENT_AUTH), named(DNS, "x.a.org")],
        [ca(), named(DNS, "x.a.org").usage(CLIENT_AUTH)],
        [ca(), plain().named(DNS, b"y.a.org")],
        [ca(), plain().version_1()],
        [ca(), plain().with_common_name(UTF8, "x.a.org")],
    ] {
        verify_server(&chain(&subjects)).expect_err("should be rejected");
    }
}

/// A client can sign any number of certificates with its own key to waste server CPU time.
/// Verification therefore starts at the root and stops at the first issuer that is not a CA.
#[test]
fn a_chain_is_checked_from_the_root_down() {
    let root = ca();
    let client = plain().no_ca();
    let homemade = ca();
    let impostor = plain().with_name(homemade.name.clone());
    let sent =
        plain().signed_by(&impostor) + &homemade.signed_by(&client) + &client.signed_by(&root);

    // If the leaf's wrong signature were examined, the reason would be an unknown issuer.
    let reason = verify_server(&Chain { sent, ..chain(&[root, client]) })
        .expect_err("should be rejected")
        .to_string();
    assert!(reason.contains("lacks basicConstraints"), "{reason}");
}

/// A valid chain with `count` intermediates that all have the same name.
fn chain_of_same_name_cas(count: u8) -> Chain {
    let mut subjects = vec![ca()];
    subjects.extend(
        (0..count).map(|index| ca().with_common_name(UTF8, "same").key_ids(index + 1, index)),
    );
    subjects.push(named(DNS, "x.a.org"));
    chain(&subjects)
}

/// CAs that share a name could each have issued any other, which makes path building expensive. A
/// chain of 20 is accepted, but the search is aborted for a chain of 101.
#[test]
fn path_building_among_identically_named_cas_is_bounded() {
    verify_server(&chain_of_same_name_cas(20)).expect("chain should be accepted");
    let rejection = verify_server(&chain_of_same_name_cas(101)).unwrap_err();
    assert!(rejection.to_string().contains("UnknownIssuer"), "{rejection}");
}

/// Each forged intermediate that claims the root as its issuer costs a signature check. The genuine
/// one is found after a few forgeries, but not after 48.
#[test]
fn signature_checks_on_forged_intermediates_are_bounded() {
    let root = ca();
    let real = ca();
    let forger = same_name_ca(&root);
    let after_forgeries = |count: usize| {
        let forgeries = (0..count).map(|_| same_name_ca(&real).signed_by(&forger));
        let leaf = named(DNS, "x.a.org");
        let sent = leaf.signed_by(&real) + &forgeries.collect::<String>() + &real.signed_by(&root);
        Chain::new(self_signed(&root), sent, &leaf)
    };

    verify_server(&after_forgeries(4)).expect("chain should be accepted");
    let rejection = verify_server(&after_forgeries(48)).unwrap_err();
    assert!(rejection.to_string().contains("UnknownIssuer"), "{rejection}");
}

/// detcd rejects a few chains that etcd accepts. Each error identifies the offending certificate
/// and how to fix it.
#[test]
fn errors_stricter_than_etcd_name_the_certificate_and_the_fix() {
    for Case { name, verdict, chain } in cases() {
        let Stricter(remedy) = verdict else { continue };
        let reason = verify_server(&chain).expect_err(name).to_string();
        assert!(reason.contains("the certificate \"") && reason.contains(remedy), "{reason}");
    }
}

fn detcdctl_can_put(files: &Files, url: &str, chain: &Chain) -> bool {
    files.write("own.pem", chain.sent.clone() + &chain.key);

    let mut command = harness::detcdctl(url);
    command.args(["cert", "key"].map(|flag| files.flag(flag, "own.pem")));
    command.arg(files.flag("cacert", "ca.crt"));
    command.args(["put", "a", "b"]).run().status.success()
}

/// `detcdctl` works with an X.509 v1 certificate. Any certificate whose issuer is trusted but is
/// not a CA is rejected, and the member logs that issuer.
#[tokio::test]
async fn v1_certificate_is_accepted_and_non_ca_issuer_is_logged() {
    let files = Files::new();
    let root = plain().with_common_name(UTF8, "not-a-ca").no_ca();
    let old = chain(&[ca(), plain().version_1()]);
    let forged = chain(&[root.clone(), plain()]);
    let trusted = files.ca.pem() + &forged.trusted + &old.trusted;
    files.write("ca.crt", trusted);
    let cluster = start_with_client_tls(1, &files.client_port_flags());

    let url = &cluster.members[0].client_url;
    assert!(detcdctl_can_put(&files, url, &old));
    assert!(!detcdctl_can_put(&files, url, &forged));
    let log = cluster.log(0).unwrap();
    assert!(log.contains("not-a-ca") && log.contains("is not a CA"), "{log}");
}
