//! Gives both servers every setting empty, twice and as a list of two: as a flag, as a variable and
//! in a file. Both must start, or end with the same exit code, unless `is_meant` says why not.

use crate::cases::Programs;
use crate::{Outcome, no_faults};
use detcd_config::flags::{FLAGS, Flag, Kind, Status, variable};

/// Parts of the names of settings that etcd takes only as one text.
const LISTS_IN_FILES: [&str; 5] = ["-urls", "initial-cluster", "gates", "cors", "whitelist"];

/// One way to give one setting.
struct Try {
    flag: &'static Flag,
    form: &'static str,
    /// A line for the shell, with `RUN` in the place of the server.
    line: String,
}

pub(crate) fn run() -> Outcome {
    let (etcd, detcd) = (Programs::etcd()?, Programs::detcd());
    // With `-h`, a server ends as soon as it has read the flags before it.
    let ask = |flag: &Flag| format!("status \"$SERVER\" --{}={} -h", flag.name, values(flag)[0]);
    let known = etcd.run(&FLAGS.iter().map(ask).collect::<Vec<_>>())?;
    let shared = FLAGS.iter().zip(known).filter(|(_, status)| status == "exit 0\n");
    let mut tries: Vec<Try> = shared.flat_map(|(flag, _)| forms(flag)).collect();
    assert!(tries.len() > 600, "etcd knows most flags");
    println!("{} tries", tries.len());
    // Only where the quick look shows a difference, the servers are really started.
    let mut faults = Vec::new();
    for function in ["reads_settings", "starts"] {
        let lines: Vec<String> = tries.iter().map(|it| it.line.replace("RUN", function)).collect();
        let mut verdicts = etcd.run(&lines)?.into_iter().zip(detcd.run(&lines)?);
        faults.clear();
        tries.retain(|one| {
            let (theirs, ours) = verdicts.next().expect("one for each line");
            let (theirs, ours) = (theirs.trim(), ours.trim());
            // An older etcd refuses more, and with other exit codes.
            let differs = theirs != ours && (!etcd.is_old || theirs == "ok");
            let is_fault = differs && !is_meant(one, ours);
            faults.extend(is_fault.then(|| format!("{}: etcd {theirs}, detcd {ours}", one.line)));
            is_fault
        });
    }
    faults.iter().for_each(|fault| println!("{fault}"));
    no_faults(faults.len() as u64)
}

/// The differences on purpose (`docs/reference/compatibility.md`).
fn is_meant(one: &Try, ours: &str) -> bool {
    let (name, is_empty) = (one.flag.name, one.form.starts_with("empty"));
    let has_part = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
    match ours {
        // Empty means not set, a file may have lists, and a flag without effect is hardly checked.
        "ok" => {
            is_empty
                || one.form == "list in a file" && has_part(&LISTS_IN_FILES)
                || one.flag.status != Status::Honoured && one.flag.kind == Kind::Text
        }
        "exit 1" if is_empty || one.form == "null in a file" => false,
        // These would protect nothing, or are not supported. etcd panics at a wrong level.
        "exit 1" if has_part(&["-file", "-allowed-", "discovery-", "log-level"]) => true,
        // etcd does not read these keys outside their sections.
        "exit 1" => one.form.ends_with("a file") && has_part(&["socket-", "raft-", "peer-skip-"]),
        _ => false,
    }
}

/// Two valid values.
fn values(flag: &Flag) -> [&'static str; 2] {
    match (flag.name, flag.kind) {
        ("listen-client-urls" | "advertise-client-urls" | "cors", _) => {
            ["http://localhost:2379", "http://127.0.0.2:2379"]
        }
        ("listen-peer-urls" | "initial-advertise-peer-urls", _) => {
            ["http://localhost:2380", "http://127.0.0.2:2380"]
        }
        _ if flag.takes_urls() => ["http://127.0.0.1:2381", "http://127.0.0.2:2381"],
        ("initial-cluster", _) => ["default=http://localhost:2380", "b=http://127.0.0.2:2380"],
        ("feature-gates", _) => ["InitialCorruptCheck=true", "CompactHashCheck=true"],
        ("cipher-suites", _) => [detcd_config::SUITES[0], detcd_config::SUITES[1]],
        ("tls-max-version", _) => ["TLS1.2", "TLS1.3"],
        ("log-outputs", _) => ["stderr", "stdout"],
        ("log-rotation-config-json", _) => ["{}"; 2],
        (_, Kind::Text | Kind::Obsolete) if flag.default.is_empty() => ["a", "b"],
        _ => [flag.default; 2],
    }
}

fn forms(flag: &'static Flag) -> Vec<Try> {
    let (name, variable, [a, b]) = (flag.name, variable(flag.name), values(flag));
    let with = match name {
        "listen-client-urls" => "--advertise-client-urls=http://localhost:2379",
        _ => "",
    };
    let file = |value: &str| format!("file '{}'; RUN --config-file=file.yml", key(name, value));
    let forms = [
        ("empty flag", format!("RUN {with} --{name}=")),
        ("flag twice", format!("RUN {with} --{name}={b} --{name}={a}")),
        ("list in a flag", format!("RUN {with} --{name}={a},{b}")),
        ("empty variable", format!("{variable}= RUN")),
        ("list in a variable", format!("{variable}={a},{b} RUN {with}")),
        ("null in a file", file("")),
        ("empty text in a file", file("\"\"")),
        ("list in a file", file(&format!("[\"{a}\", \"{b}\"]"))),
        ("map in a file", file("{a: [1]}")),
    ];
    forms.into_iter().map(|(form, line)| Try { flag, form, line }).collect()
}

/// A setting as etcd wants it in a file.
fn key(name: &str, value: &str) -> String {
    let (section, inner) = match name.strip_prefix("peer-") {
        Some(inner) => ("peer", inner),
        None => ("client", name),
    };
    match inner.split_once("cert-allowed-") {
        Some((_, what)) => format!("{section}-transport-security: {{allowed-{what}: {value} }}"),
        None if inner.ends_with("-file") || ["client-cert-auth", "auto-tls"].contains(&inner) => {
            format!("{section}-transport-security: {{{inner}: {value} }}")
        }
        None => format!("{name}: {value}"),
    }
}
