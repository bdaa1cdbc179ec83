//! Differential fuzzing against Go's `crypto/x509`, which etcd and most CAs for it use.
//!
//! Each case is a valid chain whose names, extensions and shape are mutated before it is signed.
//! The two verifiers may disagree on whether to accept it, but never on whom it identifies.
//! `cargo xtask ci chains` runs this test, and prints the differences in acceptance.

use crate::tls::files::Files;
use crate::tls::issuer::{
    ALT_NAMES, DNS, EMAIL, IP, NAME_CONSTRAINTS, SEQUENCE, SERVER_AUTH, Subject, URI, UTF8, der,
};
use crate::tls::mutator::mutate;
use detcd_config::PortTls;
use detcd_net::tls::CertificatePolicy;
use detcd_net::tls::certificate::{self, Certificate};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::{CertificateError, Error};

/// The default number of cases. Like the seed, it can be set with proptest's variable.
const CASES: u64 = 10_000;
const HOSTS: [&str; 6] = ["x.a.org", "y.a.org", "a.org", "x.bad.org", "10.0.0.1", "10.0.0.2"];
/// Parts of Go's errors for a malformed subject or SAN.
const NAME_ERRORS: [&str; 5] =
    ["RDNSequence", "malformed issuer", "subject alternative name", "SAN ", "parse IP address"];
const GO_PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/tls/go/main.go");

/// The trusted CAs and the certificates in a handshake, in PEM.
struct Case {
    trusted: String,
    sent: String,
}

/// Everything in a leaf that can grant access.
#[derive(Debug, Deserialize, PartialEq)]
struct Identity {
    common_name: String,
    uris: Vec<String>,
    dns_names: Vec<String>,
    addresses: Vec<IpAddr>,
    /// The entries of `HOSTS` for which the leaf is valid.
    matching_hosts: Vec<String>,
}

/// The output of `go/main.go` for one case.
#[derive(Deserialize)]
struct GoVerdict {
    error: Option<String>,
    identity: Option<Identity>,
    /// The URIs that detcd found, as Go prints them.
    normalized_uris: Vec<String>,
}

fn random_ca(rng: &mut StdRng) -> Subject {
    let subtree = |tag, pattern: &[u8]| der(SEQUENCE, &der(tag, pattern));
    let permitted = [subtree(DNS, b"a.org"), subtree(IP, &[10, 0, 0, 0, 255, 0, 0, 0])];
    let excluded = [subtree(DNS, b"y.a.org"), subtree(URI, b"bad.org"), subtree(EMAIL, b"bad.org")];
    let constraints = [der(0xa0, &permitted.concat()), der(0xa1, &excluded.concat())];

    let ca = Subject::new();
    match rng.random_range(0..4) {
        0 => ca.ca().critical(NAME_CONSTRAINTS, &constraints.concat()),
        1 => ca.ca_of_depth(rng.random_range(0..3)).usage(SERVER_AUTH),
        _ => ca.ca(),
    }
}

fn leaf() -> Subject {
    let names = [
        der(DNS, b"x.a.org"),
        der(URI, b"spiffe://a.org/alice"),
        der(IP, &[10, 0, 0, 1]),
        der(EMAIL, b"alice@a.org"),
    ];
    let leaf = Subject::new().with_common_name(UTF8, "alice").optional(ALT_NAMES, &names.concat());
    leaf.no_ca().only_signing().usage(SERVER_AUTH)
}

fn generate(rng: &mut StdRng) -> Case {
    // The root comes first, and each subject signs the next.
    let mut subjects: Vec<Subject> = (0..rng.random_range(1..4)).map(|_| random_ca(rng)).collect();
    subjects.push(leaf());

    // Key identifiers that are outdated in half of the links, as after a CA is renewed.
    if rng.random_bool(0.3) {
        let mut with_ids = |subject: Subject| subject.key_ids(1, rng.random_range(1..3));
        subjects = subjects.into_iter().map(&mut with_ids).collect();
    }

    let last = subjects.len() - 1;
    for _ in 0..rng.random_range(1..3) {
        let index = if rng.random_bool(0.6) { last } else { rng.random_range(0..last) };
        let other_name = subjects.choose(rng).unwrap().name.clone();
        let subject = &mut subjects[index];
        match rng.random_range(0..10) {
            0 => subject.name = other_name,
            1..=4 => subject.name = mutate(&subject.name, rng),
            _ => subject.extensions = mutate(&subject.extensions, rng),
        }
    }

    let mut trusted = vec![subjects[0].signed_by(&subjects[0])];
    let mut sent: Vec<_> = subjects.windows(2).map(|pair| pair[1].signed_by(&pair[0])).collect();
    let leaf = sent.pop().unwrap();

    // A CA with the same name and another key, as during a rotation.
    let same_name_ca = random_ca(rng).with_name(subjects[..last].choose(rng).unwrap().name.clone());
    match rng.random_range(0..12) {
        0 => trusted.push(same_name_ca.signed_by(&same_name_ca)),
        1 => sent.push(same_name_ca.signed_by(&subjects[0])),
        2 => sent.push(subjects[last - 1].signed_by(&same_name_ca)),
        3 => sent.push(trusted[0].clone()),
        4 => trusted = vec![sent.choose(rng).unwrap_or(&leaf).clone()],
        5 => drop(sent.pop()),
        _ => {}
    }
    trusted.shuffle(rng);
    sent.shuffle(rng);
    Case { trusted: trusted.concat(), sent: leaf + &sent.concat() }
}

fn verify_with_detcd(case: &Case, files: &Files) -> anyhow::Result<Identity> {
    files.write("ca.crt", &case.trusted);
    let trusted_ca_file = files.path("ca.crt").display().to_string();
    let checks = CertificatePolicy::new(&PortTls { trusted_ca_file, ..PortTls::default() })
        .map_err(|_| anyhow::anyhow!("a trusted CA cannot be parsed"))?;
    let sent = certificate::read_all(case.sent.as_bytes())?;

    let mut matching_hosts = Vec::new();
    for host in HOSTS {
        let name = ServerName::try_from(host)?;
        match checks.verify_server_cert(&sent[0], &sent[1..], &name, &[], UnixTime::now()) {
            Ok(_) => matching_hosts.push(host.to_string()),
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => {}
            Err(error) => return Err(error.into()),
        }
    }

    let leaf = Certificate::parse(&sent[0])?;
    let names = leaf.name();
    let hosts = leaf.hosts();
    Ok(Identity {
        common_name: names.common_name,
        uris: names.uris,
        dns_names: hosts.names,
        addresses: hosts.addresses.iter().map(IpAddr::to_canonical).collect(),
        matching_hosts,
    })
}

fn verify_with_go(results: &[(Case, anyhow::Result<Identity>)], files: &Files) -> Vec<GoVerdict> {
    let mut requests = String::new();
    for (Case { trusted, sent }, ours) in results {
        let uris = ours.as_ref().map_or(&[][..], |identity| &identity.uris);
        let request = json!({ "trusted": trusted, "sent": sent, "hosts": HOSTS, "uris": uris });
        requests += &format!("{request}\n");
    }
    files.write("requests", requests);

    let input = File::open(files.path("requests")).unwrap();
    let output = Command::new("go").args(["run", GO_PROGRAM]).stdin(input).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let verdicts = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    verdicts.map(Result::unwrap).collect()
}

/// Removes quoted names and anything with a digit from an error, so that similar ones are equal.
fn error_class(message: &str) -> String {
    let unquoted: String = message.replace("\\\"", "").split('"').step_by(2).collect();
    let is_constant = |word: &&str| !word.contains(|letter: char| letter.is_ascii_digit());
    unquoted.split_whitespace().filter(is_constant).collect::<Vec<_>>().join(" ")
}

fn variable(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().expect("variable should be a number"))
}

/// Name constraints on IPv4 addresses do not apply to the mapped form, so it must grant nothing.
#[test]
fn ipv4_mapped_address_matches_no_host() {
    let matching_hosts = |address: &[u8]| {
        let ca = Subject::new().ca();
        let leaf = Subject::new().named(IP, address);
        let case = Case { trusted: ca.signed_by(&ca), sent: leaf.signed_by(&ca) };
        verify_with_detcd(&case, &Files::new()).unwrap().matching_hosts
    };
    let address = Ipv4Addr::new(10, 0, 0, 1);

    assert_eq!(matching_hosts(&address.octets()), ["10.0.0.1"]);
    assert!(matching_hosts(&address.to_ipv6_mapped().octets()).is_empty());
}

#[test]
#[ignore = "needs Go; the `chains` stage runs it"]
fn accepted_chains_have_the_identity_that_go_derives() {
    let files = Files::new();
    let count = variable("PROPTEST_CASES").unwrap_or(CASES);
    let mut rng = StdRng::seed_from_u64(variable("PROPTEST_RNG_SEED").unwrap_or(1));

    let mut results = Vec::new();
    for _ in 0..count {
        let case = generate(&mut rng);
        let ours = verify_with_detcd(&case, &files);
        results.push((case, ours));
    }
    let verdicts = verify_with_go(&results, &files);
    assert_eq!(verdicts.len(), results.len());

    let mut outcomes = BTreeMap::<String, u64>::new();
    for ((case, ours), go) in results.into_iter().zip(verdicts) {
        let outcome = match (&ours, &go.error) {
            (Ok(_), None) => "both accept".to_string(),
            (Err(_), Some(_)) => "both reject".to_string(),
            (Ok(_), Some(error)) => format!("only Go rejects: {}", error_class(error)),
            (Err(error), None) => {
                format!("only detcd rejects: {}", error_class(&error.to_string()))
            }
        };
        *outcomes.entry(outcome).or_default() += 1;

        // A CA reads a request more leniently than Go reads a certificate, and may skip a name that
        // it cannot parse. detcd must therefore reject such a name.
        if let (Ok(_), Some(error)) = (&ours, &go.error) {
            let is_about_names = NAME_ERRORS.iter().any(|part| error.contains(part));
            // Go also limits the numbers in an attribute's OID, but that attribute is not a name.
            let is_about_oid = error.ends_with("invalid attribute type");
            // Go 1.27 reads such an address and then forbids it. In detcd, it matches no host.
            let is_mapped = error.ends_with("IPv4-mapped IPv6 address");
            assert!(!is_about_names || is_about_oid || is_mapped, "{error}\n{}", case.sent);
        }

        // A CA that cannot verify this chain can still have parsed and approved the leaf's names.
        if let (Ok(ours), Some(mut theirs)) = (ours, go.identity) {
            // detcd may match fewer hosts: Go treats an IPv4-mapped address like the IPv4 address.
            theirs.matching_hosts.retain(|host| ours.matching_hosts.contains(host));
            assert_eq!(Identity { uris: go.normalized_uris, ..ours }, theirs, "{}", case.sent);
        }
    }

    for (outcome, cases) in &outcomes {
        println!("{cases:7} {outcome}");
    }
    assert!(outcomes["both accept"] > count / 20, "too few cases get past the parsers");
}
