//! Clients must not be able to act as members, and both tools say so if they can.

use crate::ca::Ca;
use crate::issuer::{IP, Subject};
use crate::{Files, secure, start};
use harness::Run;
use std::fs;
use std::process::Command;

const FINDING: &str = "may act as a member";

fn printed(binary: &str, args: &[String]) -> String {
    Command::new(binary).args(args).run().combined()
}

fn check(flags: &[String]) -> String {
    printed(harness::binary("detcdutl"), &[&["check".to_string()], flags].concat())
}

#[test]
fn doctor_and_check_and_the_log_find_a_peer_port_that_accepts_clients() {
    let (files, of_members) = (Files::new(), Files::new());
    files.ca.sign(2, "alice").write(&files.dir, "alice");
    let finds = |peer_flags: Vec<String>| {
        let has_tls = !peer_flags.is_empty();
        let cluster = start(1, &[files.flags("", 1), peer_flags].concat(), |member| {
            secure(&mut member.client_url);
            has_tls.then(|| secure(&mut member.peer_url));
        });
        let shown = [("cacert", "ca.crt"), ("cert", "alice.crt"), ("key", "alice.key")];
        let mut args = shown.map(|(flag, name)| files.flag(flag, name)).to_vec();
        args.extend([format!("--endpoints={}", cluster.endpoints()[0]), "doctor".to_string()]);
        let doctor = printed(harness::binary("detcdctl"), &args);
        assert!(doctor.contains("1 of 1 members respond"), "{doctor}");
        [doctor, check(&cluster.flags(0)), cluster.log(0).expect("a log")]
            .map(|text| text.contains(FINDING))
    };
    assert_eq!(finds(files.flags("peer-", 3)), [true; 3], "one CA");
    assert_eq!(finds(Vec::new()), [true; 3], "no TLS");
    assert_eq!(finds(of_members.flags("peer-", 3)), [false; 3], "two CAs");
    let named = [files.flags("peer-", 3), vec!["--peer-cert-allowed-cn=server".into()]].concat();
    assert_eq!(finds(named), [false; 3], "members are named");
    let both = of_members.ca.pem() + &files.ca.pem();
    fs::write(of_members.path("ca.crt"), both).expect("written");
    assert_eq!(finds(of_members.flags("peer-", 3)), [true; 3], "a copy in another file");
}

#[test]
fn check_judges_each_listener_and_follows_an_intermediate() {
    let (files, of_members) = (Files::new(), Files::new());
    let found = |clients: &str, peers: &str| {
        let urls = [
            format!("--listen-client-urls={clients}"),
            format!("--advertise-client-urls={clients}"),
            format!("--listen-peer-urls={peers}"),
        ];
        check(&[files.flags("", 1), of_members.flags("peer-", 2), urls.to_vec()].concat())
    };
    let (client, peer) = ("https://10.0.0.1:2379", "https://10.0.0.1:2380");
    assert!(found(client, peer).contains("no security warnings"));
    for plain in ["http://10.0.0.1:1", "http://127.0.0.1:1"] {
        let text = found(client, &format!("{peer},{plain}"));
        assert!(text.contains(&format!("{plain} {FINDING}")), "{text}");
        let text = found(&format!("{client},{plain}"), peer);
        assert!(text.contains(&format!("{plain} may read and change everything")), "{text}");
    }
    let (root, below) = (Subject::new().ca(), Subject::new().ca());
    fs::write(of_members.path("ca.crt"), root.signed_by(&root)).expect("written");
    fs::write(files.path("ca.crt"), Ca::new("other").pem() + &below.signed_by(&root))
        .expect("written");
    assert!(found(client, peer).contains(FINDING));
}

#[test]
fn a_missing_issuer_and_an_unreachable_port_are_not_taken_for_safe() {
    let (files, of_members) = (Files::new(), Files::new());
    let [root, between, of_clients] = [(); 3].map(|()| Subject::new().ca());
    let flags = [files.flags("", 1), of_members.flags("peer-", 2)].concat();
    let write = |files: &Files, name, text: String| fs::write(files.path(name), text).expect("it");
    let own = Subject::new().named(IP, &[127, 0, 0, 1]);
    write(&of_members, "ca.crt", root.signed_by(&root));
    write(&files, "ca.crt", of_clients.signed_by(&between));
    write(&files, "server.crt", own.signed_by(&of_clients));
    write(&files, "server.key", own.key.serialize_pem());
    let cluster = start(1, &flags, |member| {
        secure(&mut member.client_url);
        secure(&mut member.peer_url);
    });
    let ctl = |words: &str| {
        let shown = [("cacert", "ca.crt"), ("cert", "server.crt"), ("key", "server.key")];
        let mut args = shown.map(|(flag, name)| files.flag(flag, name)).to_vec();
        args.push(format!("--endpoints={}", cluster.endpoints()[0]));
        args.extend(words.split(' ').map(String::from));
        printed(harness::binary("detcdctl"), &args)
    };
    for text in [ctl("doctor"), check(&cluster.flags(0)), cluster.log(0).expect("a log")] {
        assert!(text.contains("cannot tell") && text.contains("--peer-cert-allowed-cn"), "{text}");
    }
    let issuers = of_clients.signed_by(&between) + &between.signed_by(&root);
    write(&files, "server.crt", own.signed_by(&of_clients) + &issuers);
    assert!(ctl("doctor").contains("A client with this certificate may act as a member"));
    ctl("member add other --learner --peer-urls=https://127.0.0.1:1");
    let text = ctl("doctor");
    assert!(text.contains("whether they accept clients: https://127.0.0.1:1."), "{text}");
}

#[test]
fn check_reads_the_files_and_finds_plain_clients_beside_guarded_members() {
    let files = Files::new();
    let peers = vec!["--listen-peer-urls=https://127.0.0.1:2380".to_string()];
    let clients = vec!["--listen-client-urls=http://127.0.0.1:2379".to_string()];
    let advertised = vec!["--advertise-client-urls=http://127.0.0.1:2379".to_string()];
    let flags = [files.flags("peer-", 1), peers, clients, advertised].concat();
    let text = check(&flags);
    assert!(text.contains("http://127.0.0.1:2379 may read and change everything"), "{text}");
    fs::remove_file(files.path("peer-server.key")).expect("it is there");
    let text = check(&flags);
    assert!(text.contains("peer-server.key"), "{text}");
}
