//! Tests of the rules for the source code: which files may import which, which words are forbidden
//! and what to write instead, and how long files, functions and lines may be.
//!
//! The tests read the text of all source files, with comments and the contents of strings blanked
//! out. A failure lists every violation with its file and line.

use detcd_config::flags::{FLAGS, Flag, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The sans-I/O crates. Storage accesses the disk only through `detcd-env`.
const PURE: &[&str] = &["raft", "config", "state", "storage", "timeline"];

/// Words that must not occur in these crates.
const IO: &[&str] = &[
    "tokio",
    "tonic",
    "madsim",
    "std::fs",
    "std::net",
    "std::thread",
    "Instant",
    "SystemTime",
    "thread_rng",
];

/// Words that must not occur in the code of `src/`, the files that are exempt, and what to write
/// instead.
const BANS: &[(&str, &[&str], &str)] = &[
    (".unwrap()", &[], "expect(\"why it cannot fail\")"),
    ("todo!(", &[], "the code, or Error::Unimplemented"),
    ("unimplemented!(", &[], "the code, or Error::Unimplemented"),
    ("dbg!(", &[], "tracing, or nothing"),
    ("#[ignore", &[], "a test that runs"),
    ("allow(dead_code)", &[], "no dead code"),
    ("static mut", &[], "a field of whoever owns the state"),
    ("lazy_static", &[], "a field of whoever owns the state"),
    (
        "thread_local!",
        &[
            "env/wakeups.rs",
            "env/preemption.rs",
            "env/threshold.rs",
            "server/lock_order.rs",
            "server/data_files/block_reader.rs",
            // Only in test builds, which this check does not recognize.
            "net/tls/x509.rs",
        ],
        "a field of whoever owns the state",
    ),
    // Protobuf descriptors are immutable and expensive to decode, so a process shares them.
    (
        "LazyLock",
        &["rpc/http/gateway/mod.rs", "ctl/detcdctl/output/json.rs"],
        "a field of whoever owns the state",
    ),
    (
        "OnceLock",
        &["env/platform/mod.rs", "server/metrics.rs"],
        "a field of whoever owns the state",
    ),
    ("futures::select", &[], "tokio::select! with biased;"),
    ("FuturesUnordered", &[], "one task with one inbox"),
    ("JoinSet", &[], "tasks with named owners (the simulator lacks it)"),
    ("timeout_at", &[], "env.clock (the simulator lacks it)"),
    ("tokio::fs", &[], "env.disk"),
    ("RealDisk::blocking", &["ctl/"], "env.disk, which never blocks the thread of the tasks"),
    // The last two use it only in test modules, which this check does not recognize.
    (
        "futures::executor",
        &["env/log/", "archive/", "storage/backup/hash.rs", "timeline/recording/mod.rs"],
        "await, so that other tasks go on",
    ),
    (
        "std::thread",
        &[
            "env/disk_threads.rs",
            "env/sync_thread.rs",
            "env/log/",
            "env/large_files.rs",
            "env/mem_disk.rs",
            "env/name_resolver.rs",
            "rpc/http/threads.rs",
        ],
        "a task; blocking work goes through env",
    ),
    ("thread_rng", &[], "a stream seeded from env.seed"),
    ("rand::rng(", &[], "a stream seeded from env.seed"),
    ("rand::random", &["daemon/system/mod.rs"], "a stream seeded from env.seed"),
    ("fastrand", &[], "a stream seeded from env.seed"),
    ("RandomState", &[], "BTreeMap, or a hasher with fixed keys"),
    ("ahash", &[], "BTreeMap, or a hasher with fixed keys"),
    // hyper's timer API takes an `Instant`.
    ("Instant", &["env/", "rpc/http/settings.rs", "ctl/", "client/"], "env.clock"),
    ("SystemTime", &["env/", "ctl/", "client/"], "env.clock"),
    ("tokio::time", &["env/", "daemon/system/local_cluster.rs", "ctl/", "client/"], "env.clock"),
    ("task::spawn_blocking", &["env/", "rpc/http/gateway/", "ctl/detcdctl/top/"], "env.disk"),
    ("std::fs", &["env/", "net/tls/", "jwt/", "daemon/system/", "ctl/", "client/"], "env.disk"),
    (
        "remove_large",
        &["env/", "storage/discard.rs", "storage/directory.rs"],
        "discard, with a reason",
    ),
    ("println!", &["daemon/system/", "ctl/", "client/"], "tracing"),
    (
        "unsafe_code",
        &[
            "daemon/system/memory.rs",
            "env/large_files.rs",
            "env/platform/",
            "env/process_signals.rs",
            "env/ptr.rs",
            "env/preemption.rs",
            "env/uncached.rs",
            "net/tls/x509.rs",
        ],
        "safe code, with rustix for system calls",
    ),
];

/// The `libc` items that shipped code may use outside `env/platform/`. All have the same meaning on
/// macOS. Never add `fsync`, which is not durable there.
const PORTABLE_LIBC: &str = "\
    EILSEQ EINVAL EIO EMFILE ENFILE ENODATA MAP_FAILED MAP_SHARED NI_NAMEREQD NI_NUMERICSERV \
    PIPE_BUF PROT_NONE RTLD_DEFAULT SIGALRM SIGHUP SIGIO SIGPROF SIGQUIT SIGUSR1 SIGUSR2 SIGVTALRM \
    SIGXCPU SIGXFSZ SIG_IGN _exit c_int c_void dlsym mincore mmap munmap off_t sighandler_t signal";

/// Strings that tie code to one OS or architecture. They belong in `env/platform/`.
const NOT_PORTABLE: &[&str] = &[
    "\"/proc",
    "\"/sys/",
    "\"/run/systemd",
    "os::linux",
    "target_os",
    "target_arch",
    "tcp_user_timeout",
];

/// Files in which the real and simulated builds may differ, and in how many places. Elsewhere,
/// extend the interface in `env/` instead.
const MADSIM_BUDGET: &[(&str, usize)] = &[
    ("src/client/src/lib.rs", 2),
    ("src/daemon/src/lib.rs", 1),
    ("src/env/src/preemption.rs", 1),
    ("src/env/src/threshold.rs", 1),
    ("src/net/src/lib.rs", 1),
    ("src/proto/src/lib.rs", 1),
    ("sim/cli/src/run.rs", 2),
    ("sim/cluster/src/lib.rs", 1),
    ("sim/faults/src/lib.rs", 1),
    ("sim/runner/src/lib.rs", 1),
    ("sim/scenario/src/lib.rs", 1),
    ("tests/scenarios/src/lib.rs", 1),
    ("examples/election/tests/channel.rs", 1),
    ("examples/election/tests/failover.rs", 2),
    ("examples/election/tests/simulation.rs", 1),
    ("examples/work-queue/tests/simulation.rs", 1),
];

/// Length limits count only code, not blank lines or comments.
const FILE_LINES_MAX: usize = 800;
const FUNCTION_LINES_MAX: usize = 70;
/// A test that compares a structure with a simple model may be longer.
const TEST_LINES_MAX: usize = 100;
const LINE_COLUMNS_MAX: usize = 100;

/// Vague words that must not appear in file or type names.
const EMPTY_WORDS: &[&str] = &["manager", "utils", "util", "common", "helper", "helpers", "misc"];

/// One Rust file of the tree.
struct Source {
    /// Relative to the root of the repository.
    path: String,
    text: String,
    /// The text with comments and string contents blanked out, preserving line numbers.
    code: String,
    /// `code` without the unit tests at its end.
    shipped: String,
}

impl Source {
    fn new(root: &Path, file: &Path) -> Source {
        let text = fs::read_to_string(file).unwrap();
        let path = file.strip_prefix(root).unwrap();
        let path = path.to_str().unwrap().replace('\\', "/");

        let code = blank(&text);
        let tests = code.find("#[cfg(test)]\nmod tests {").unwrap_or(code.len());
        let shipped = code[..tests].to_string();
        Source { path, text, code, shipped }
    }

    /// For a source of a crate below `src/`: the crate and the path in it, as in `env/clock.rs`.
    fn in_src(&self) -> Option<String> {
        let (name, path) = self.path.strip_prefix("src/")?.split_once("/src/")?;
        Some(format!("{name}/{path}"))
    }

    /// The source folder of this file's crate, and the path below it. For a test or a benchmark of
    /// several files, that is the folder of its `main.rs`.
    fn in_crate(&self) -> Option<(&str, &str)> {
        if let Some(at) = self.path.find("/src/") {
            return Some(self.path.split_at(at + "/src/".len()));
        }

        let mut splits = self.path.match_indices('/').map(|(at, _)| self.path.split_at(at + 1));
        splits.find(|(folder, _)| root().join(folder).join("main.rs").exists())
    }

    fn line_of(&self, offset: usize) -> usize {
        self.code[..offset].matches('\n').count() + 1
    }
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn collect(dir: &Path, files: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    for entry in entries {
        let path = entry.unwrap().path();
        if path.is_dir() {
            if path.file_name().is_some_and(|name| name != "target") {
                collect(&path, files);
            }
        } else if path.extension().is_some_and(|kind| kind == "rs") {
            files.push(path);
        }
    }
}

/// All our Rust files. Files of `src/` that contain only unit tests do not count as shipped.
fn sources() -> Vec<Source> {
    let root = root();
    let mut files = Vec::new();
    for dir in ["src", "sim", "tests", "benches", "fuzz", "examples", "xtask"] {
        collect(&root.join(dir), &mut files);
    }
    files.sort();
    assert!(files.len() > 50, "the tree was not found below {}", root.display());

    let mut sources: Vec<Source> = files.iter().map(|file| Source::new(&root, file)).collect();
    let tests: BTreeSet<String> = sources.iter().flat_map(test_files).collect();
    for source in &mut sources {
        if tests.contains(&source.path) {
            source.shipped = String::new();
        }
    }
    sources
}

/// The files that this one declares with `#[cfg(test)] mod name;`.
fn test_files(source: &Source) -> Vec<String> {
    let folder = source.path.rsplit_once('/').map_or("", |(folder, _)| folder);
    let own = source.path.trim_end_matches(".rs");
    let folder = if own.ends_with("/mod") || own.ends_with("/lib") { folder } else { own };

    let declared = source.code.split("#[cfg(test)]\nmod ").skip(1);
    let names = declared.filter_map(|rest| rest.split_once(';').map(|(name, _)| name));
    let names = names.filter(|name| name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'));
    names.map(|name| format!("{folder}/{name}.rs")).collect()
}

/// Blanks out comments and the contents of string and character literals, preserving line numbers.
fn blank(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = bytes.to_vec();
    let mut at = 0;
    while at < bytes.len() {
        let end = match &bytes[at..] {
            [b'/', b'/', ..] => at + line_end(&bytes[at..]),
            [b'/', b'*', ..] => at + find(&bytes[at..], b"*/") + 2,
            [b'r', b'"' | b'#', ..] if !follows_name(bytes, at) => at + raw_string(&bytes[at..]),
            [b'"', ..] => at + 1 + quoted(&bytes[at + 1..], b'"'),
            [b'\'', b'\\', ..] => at + 3 + quoted(&bytes[at + 3..], b'\''),
            [b'\'', _, b'\'', ..] => at + 3,
            _ => at + 1,
        };

        let end = end.min(bytes.len());
        if end > at + 1 {
            for byte in &mut out[at..end] {
                *byte = if *byte == b'\n' { b'\n' } else { b' ' };
            }
        }
        at = end;
    }
    // Non-ASCII characters occur only in comments and strings, or another test reports them.
    String::from_utf8_lossy(&out).into_owned()
}

/// Whether the byte before `at` belongs to a name.
fn follows_name(bytes: &[u8], at: usize) -> bool {
    at > 0 && is_in_name(bytes[at - 1])
}

fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn line_end(bytes: &[u8]) -> usize {
    bytes.iter().position(|byte| *byte == b'\n').unwrap_or(bytes.len())
}

fn find(bytes: &[u8], what: &[u8]) -> usize {
    bytes.windows(what.len()).position(|part| part == what).unwrap_or(bytes.len())
}

/// The number of bytes up to the closing quote, including it.
fn quoted(bytes: &[u8], quote: u8) -> usize {
    let mut at = 0;
    while at < bytes.len() && bytes[at] != quote {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    at + 1
}

/// The length of a raw string, or one byte if there is none here.
fn raw_string(bytes: &[u8]) -> usize {
    let hashes = bytes[1..].iter().take_while(|byte| **byte == b'#').count();
    if bytes.get(1 + hashes) != Some(&b'"') {
        return 1;
    }

    let close = [&b"\""[..], &b"#".repeat(hashes)].concat();
    2 + hashes + find(&bytes[2 + hashes..], &close) + close.len()
}

fn assert_none(offences: Vec<String>) {
    assert!(offences.is_empty(), "{} offences:\n{}", offences.len(), offences.join("\n"));
}

/// The paths after each `crate::` and `super::` in a file's shipped code, as lists of names from
/// the root of the crate. `use crate::{a, b}` gives two paths.
fn imports(source: &Source) -> Vec<Vec<&str>> {
    let Some((_, path)) = source.in_crate() else { return Vec::new() };
    let code = &source.shipped;
    let mut parent: Vec<&str> = path.trim_end_matches("/mod.rs").split('/').collect();
    parent.pop();

    let mut found = Vec::new();
    for (word, base) in [("crate::", &[][..]), ("super::", &parent)] {
        for (at, _) in code.match_indices(word) {
            if !follows_name(code.as_bytes(), at) && !code[..at].ends_with(':') {
                let paths = branches(&code[at + word.len()..]);
                found.extend(paths.iter().map(|names| [base, names].concat()));
            }
        }
    }
    found
}

/// The names of each path at the start of `code`: `a::b`, `{a::b, c}`, `a::{b, c}`.
fn branches(code: &str) -> Vec<Vec<&str>> {
    if let Some(inside) = code.strip_prefix('{') {
        return split_braces(inside).into_iter().flat_map(branches).collect();
    }

    let end = code.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let (first, rest) = code.split_at(end.unwrap_or(code.len()));
    let rests = rest.strip_prefix("::").map_or(vec![Vec::new()], branches);
    rests.iter().map(|rest| [&[first], &rest[..]].concat()).collect()
}

/// Splits the inside of a list in braces at its commas. `inside` begins after the opening brace.
fn split_braces(inside: &str) -> Vec<&str> {
    let mut depth = 0;
    let mut from = 0;
    let mut parts = Vec::new();
    for (at, c) in inside.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => {
                parts.push(inside[from..at].trim());
                break;
            }
            '}' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(inside[from..at].trim());
                from = at + 1;
            }
            _ => {}
        }
    }
    parts.retain(|part| !part.is_empty());
    parts
}

/// Cargo keeps the crates from depending on each other in a cycle; these are the other rules.
#[test]
fn crates_have_no_forbidden_dependencies() {
    let rules = [
        ("raft", "detcd-"),
        ("net", "detcd-proto"),
        ("client", "detcd-server"),
        ("ctl", "detcd-server"),
        ("server", "detcd-timeline"),
        ("rpc", "detcd-timeline"),
        ("daemon", "detcd-timeline"),
    ];
    for (name, forbidden) in rules {
        let manifest = fs::read_to_string(root().join(format!("src/{name}/Cargo.toml"))).unwrap();
        let depends = manifest.lines().any(|line| line.starts_with(forbidden));
        assert!(!depends, "{name} depends on {forbidden}");
    }
}

/// Every crate sets `doctest = false`, because cargo would run its examples after the verdict of
/// `cargo test`. An example in a crate that the `doctests` stage omits would silently never run.
#[test]
fn crates_with_examples_run_their_doc_tests() {
    let stages = fs::read_to_string(root().join("xtask/src/stages.rs")).unwrap();
    let mut offences = Vec::new();
    for source in sources() {
        let Some((crate_dir, _)) = source.path.split_once("/src/") else { continue };
        let manifest = fs::read_to_string(root().join(crate_dir).join("Cargo.toml")).unwrap();

        let doc_lines = source.text.lines().filter_map(|line| line.trim().strip_prefix("//"));
        let fences = doc_lines.filter_map(|line| line.get(1..)?.trim().strip_prefix("```"));
        let has_example = fences.step_by(2).any(|language| ["", "no_run"].contains(&language));
        let name = manifest.lines().find_map(|line| line.strip_prefix("name = ")).unwrap();
        let selection = format!("\"--package={}\"", name.trim_matches('"'));
        if has_example && !stages.contains(&selection) {
            offences.push(format!("{}: add its crate to the `doctests` stage", source.path));
        }
    }
    assert_none(offences);
}

/// Imports between sibling modules must be acyclic.
#[test]
fn no_modules_import_each_other() {
    let edges = import_graph(&sources());
    assert!(edges.len() > 200, "only {} modules import anything", edges.len());
    for dir in ["src/", "sim/", "tests/cluster/", "benches/"] {
        assert!(edges.keys().any(|module| module.starts_with(dir)), "the search missed {dir}");
    }

    let mut offences = Vec::new();
    for (module, imported) in &edges {
        let back: Vec<_> = imported.iter().filter(|other| reaches(&edges, other, module)).collect();
        if !back.is_empty() {
            offences.push(format!("{module} imports itself by way of {back:?}"));
        }
    }
    assert_none(offences);
}

/// Maps each module to the sibling modules that it imports.
type ImportGraph = BTreeMap<String, BTreeSet<String>>;

fn import_graph(sources: &[Source]) -> ImportGraph {
    let files: BTreeSet<&str> = sources.iter().map(|source| source.path.as_str()).collect();

    let mut edges = ImportGraph::new();
    for source in sources {
        let Some((crate_dir, _)) = source.in_crate() else { continue };
        for names in imports(source) {
            let Some(target) = imported_file(&files, crate_dir, &names) else { continue };
            if target == source.path {
                continue;
            }

            // If `a/b/c.rs` imports `a/d.rs`, that counts as an edge from `a/b` to `a/d.rs`.
            let shared = source.path.split('/').zip(target.split('/')).take_while(|(a, b)| a == b);
            let depth = shared.count() + 1;
            let from = path_prefix(&source.path, depth);
            edges.entry(from).or_default().insert(path_prefix(&target, depth));
        }
    }
    edges
}

/// Resolves an import path to the file of its longest module prefix.
fn imported_file(files: &BTreeSet<&str>, crate_dir: &str, names: &[&str]) -> Option<String> {
    for count in (1..=names.len()).rev() {
        let module = format!("{crate_dir}{}", names[..count].join("/"));
        for file in [format!("{module}.rs"), format!("{module}/mod.rs")] {
            if files.contains(file.as_str()) {
                return Some(file);
            }
        }
    }
    None
}

fn path_prefix(path: &str, depth: usize) -> String {
    path.split('/').take(depth).collect::<Vec<_>>().join("/")
}

fn reaches(edges: &ImportGraph, from: &str, to: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut waiting = vec![from];
    while let Some(file) = waiting.pop() {
        for next in edges.get(file).into_iter().flatten() {
            if next == to {
                return true;
            }
            if seen.insert(next) {
                waiting.push(next);
            }
        }
    }
    false
}

/// Whether the forbidden word occurs here on its own, not as a part of a longer name.
fn occurs_at(code: &str, at: usize, word: &str) -> bool {
    let continues_a_name =
        word.starts_with(|c: char| c.is_ascii_alphanumeric()) && follows_name(code.as_bytes(), at);
    let is_continued = word.ends_with(|c: char| c.is_ascii_alphanumeric())
        && code.as_bytes().get(at + word.len()).is_some_and(|byte| is_in_name(*byte));
    !continues_a_name && !is_continued
}

#[test]
fn banned_constructs_are_not_used() {
    let mut offences = Vec::new();
    for source in sources() {
        let Some(path) = source.in_src() else { continue };
        let mut bans = BANS.to_vec();
        if PURE.iter().any(|name| path.starts_with(name)) {
            bans.extend(IO.iter().map(|word| (*word, &[][..], "no input or output")));
        }

        for (word, allowed, instead) in bans {
            if allowed.iter().any(|prefix| path.starts_with(prefix)) {
                continue;
            }
            for (at, _) in source.shipped.match_indices(word) {
                if occurs_at(&source.shipped, at, word) {
                    let line = source.line_of(at);
                    offences.push(format!("{}:{line}: {word}: write {instead}", source.path));
                }
            }
        }
    }
    assert_none(offences);
}

#[test]
fn linux_specific_code_is_confined_to_the_platform_module() {
    let mut outside = Vec::new();
    let mut inside = Vec::new();
    for source in sources() {
        let Some(path) = source.in_src() else { continue };
        let found = if path.starts_with("env/platform/") { &mut inside } else { &mut outside };
        for (at, word) in not_portable(&source) {
            let line = source.line_of(at);
            found.push(format!("{}:{line}: {word}: write a method of Platform", source.path));
        }
    }

    for known in ["O_DIRECT", "/proc"] {
        assert!(inside.iter().any(|found| found.contains(known)), "the search missed {known}");
    }
    assert_none(outside);
}

/// The words of a file's shipped code that may not work on every system, with their offsets.
fn not_portable(source: &Source) -> Vec<(usize, &str)> {
    // Paths are in strings, which only the original text has.
    let text = &source.text[..source.shipped.len()];
    let mut found: Vec<_> = NOT_PORTABLE.iter().flat_map(|word| text.match_indices(word)).collect();

    for (at, prefix) in source.shipped.match_indices("libc::") {
        for path in branches(&source.shipped[at + prefix.len()..]) {
            if !PORTABLE_LIBC.split(' ').any(|name| name == path[0]) {
                found.push((at, path[0]));
            }
        }
    }
    found
}

#[test]
fn server_uses_only_replaceable_locks() {
    let mut offences = Vec::new();
    for source in sources() {
        let path = source.in_src().unwrap_or_default();
        if !path.starts_with("server/") || path == "server/metrics.rs" {
            continue;
        }

        for (at, word) in source.shipped.match_indices("std::sync::") {
            let names = branches(&source.shipped[at + word.len()..]).concat();
            if names.iter().any(|name| ["Mutex", "RwLock", "Condvar"].contains(name)) {
                let line = source.line_of(at);
                offences.push(format!("{}:{line}: write the locks of env/locks.rs", source.path));
            }
        }
    }
    assert_none(offences);
}

/// `REWRITE=1` regenerates the page.
#[test]
fn settings_page_matches_the_flag_table() {
    let mut page = String::from(
        "# Settings

Each setting can be given as a flag (`--data-dir`), an environment variable (`ETCD_DATA_DIR`), or a
key in the YAML configuration file (`data-dir: ...`). With `--config-file`, all other flags and
environment variables are ignored, and the member does not start if that drops
[a protection or a directory](tls.md#ignored-security-settings).
An empty variable or an empty value in the file counts as unset.
`detcdutl example-config` prints a configuration file with every setting.

| Setting | Default | Description |
|---|---|---|
",
    );

    let (working, others): (Vec<&Flag>, Vec<&Flag>) =
        FLAGS.iter().partition(|flag| flag.status == Status::Honored);
    for flag in working {
        let default = match flag.default {
            "" => String::new(),
            default => format!("`{default}`"),
        };
        let help = flag.help.replace('\n', " ").replace('|', "\\|");
        page.push_str(&format!("| `{}` | {default} | {help} |\n", flag.name));
    }

    let others: Vec<String> = others.iter().map(|flag| format!("- `{}`\n", flag.name)).collect();
    page.push_str("\nThese etcd settings are accepted with a warning but have no effect:\n\n");
    page.push_str(&others.concat());

    let path = root().join("docs/reference/settings.md");
    if std::env::var_os("REWRITE").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(fs::read_to_string(&path).is_ok_and(|found| found == page), "run with REWRITE=1");
}

/// Without `biased;`, the order of the branches would differ between runs.
#[test]
fn every_select_is_biased() {
    let mut offences = Vec::new();
    for source in sources() {
        for (at, word) in source.code.match_indices("select!") {
            let body = source.code[at + word.len()..].trim_start();
            let body = body.strip_prefix('{').map(str::trim_start);
            if body.is_some_and(|body| !body.starts_with("biased;")) {
                let line = source.line_of(at);
                offences.push(format!("{}:{line}: select! without biased;", source.path));
            }
        }
    }
    assert_none(offences);
}

#[test]
fn madsim_conditionals_stay_within_budget() {
    let mut offences = Vec::new();
    for Source { path, code, .. } in sources() {
        // The crate's name is followed by `::`. Any other use is in `cfg`, `cfg!` or `cfg_attr`.
        let is_condition = |(at, word): &(usize, &str)| {
            occurs_at(&code, *at, word) && !code[at + word.len()..].starts_with("::")
        };
        let count = code.match_indices("madsim").filter(is_condition).count();

        let budget = MADSIM_BUDGET.iter().find(|(of, _)| *of == path).map_or(0, |(_, n)| *n);
        if count != budget {
            offences.push(format!("{path}: the builds differ in {count} places, not {budget}"));
        }
    }
    assert_none(offences);
}

#[test]
fn files_have_module_docs_and_stay_short() {
    let mut offences = Vec::new();
    for source in sources() {
        let path = &source.path;
        let lines = lines_of_code(&source.code);
        if !source.text.starts_with("//! ") {
            offences.push(format!("{path}: opens without a sentence on what it is"));
        }
        if lines > FILE_LINES_MAX {
            offences.push(format!("{path}: {lines} lines of code, of {FILE_LINES_MAX}"));
        }

        let name = path.rsplit('/').next().unwrap_or(path).trim_end_matches(".rs");
        if EMPTY_WORDS.iter().any(|word| name.split('_').any(|part| part == *word)) {
            offences.push(format!("{path}: the name says nothing"));
        }
        for word in ["TODO", "FIXME", "XXX"] {
            // This file must contain these words.
            if path != "tests/tidy/style.rs" && source.text.contains(word) {
                offences.push(format!("{path}: {word}: do it, or file an issue"));
            }
        }
    }
    assert_none(offences);
}

#[test]
fn lines_are_narrow_and_ascii() {
    let mut offences = Vec::new();
    for source in sources() {
        for (index, line) in source.text.lines().enumerate() {
            let path = &source.path;
            let number = index + 1;
            if !line.is_ascii() {
                offences.push(format!("{path}:{number}: a letter beyond ASCII"));
            }
            if line.chars().count() > LINE_COLUMNS_MAX {
                offences.push(format!("{path}:{number}: over {LINE_COLUMNS_MAX} columns"));
            }
        }
    }
    assert_none(offences);
}

#[test]
fn functions_fit_a_screen() {
    let mut offences = Vec::new();
    for source in sources() {
        let code = &source.code;
        for (at, _) in code.match_indices("fn ") {
            if follows_name(code.as_bytes(), at) {
                continue;
            }
            let Some(end) = body_end(&code[at..]) else { continue };
            let lines = lines_of_code(&code[at..=at + end]);

            let is_shipped = at < source.shipped.len() && source.in_src().is_some();
            let lines_max = if is_shipped { FUNCTION_LINES_MAX } else { TEST_LINES_MAX };
            if lines > lines_max {
                let path = &source.path;
                let line = source.line_of(at);
                offences.push(format!("{path}:{line}: {lines} lines of code, of {lines_max}"));
            }
        }
    }
    assert_none(offences);
}

/// Counts the lines that are still nonempty after [`blank`].
fn lines_of_code(code: &str) -> usize {
    code.lines().filter(|line| !line.trim().is_empty()).count()
}

/// The end of the body of the function that begins here. None for a declaration or a type.
fn body_end(code: &str) -> Option<usize> {
    let mut depth = 0_i32;
    let mut in_body = false;
    for (at, c) in code.char_indices() {
        match c {
            '{' if depth == 0 => {
                in_body = true;
                depth += 1;
            }
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            ';' if depth == 0 => return None,
            _ => {}
        }
        if depth < 0 {
            return None;
        }
        if in_body && depth == 0 {
            return Some(at);
        }
    }
    None
}

#[test]
fn blanking_hides_comments_and_strings_but_preserves_lines() {
    let text = "let a = \"x{\\\"}\"; // }\nlet b = 'x'; let c: &'static str = r#\"{\"#;\n/* { */ d";
    let code = blank(text);
    assert_eq!(code.len(), text.len());
    assert_eq!(code.matches('\n').count(), 2);
    assert!(!code.contains(['{', '}', '"']));
    assert!(code.contains("&'static str") && code.ends_with(" d"));
}

#[test]
fn blank_lines_and_comments_do_not_count_as_code() {
    let text = "/// Why.\nfn f() {\n    // A step.\n    g(); // More.\n\n    /* a\n b */\n}\n";
    assert_eq!(lines_of_code(&blank(text)), 3);
}

#[test]
fn all_import_forms_are_parsed() {
    assert_eq!(branches("a::b::c;"), [["a", "b", "c"]]);
    assert_eq!(branches("{a::b, c::{d, e}};"), [["a", "b"], ["c", "d"], ["c", "e"]]);
    assert_eq!(branches("a;"), [["a"]]);
}

/// If this file changes, even in a comment, dpkg interrupts the upgrade with a prompt for every
/// operator who has edited their copy. Without a terminal, the upgrade fails.
#[test]
fn packaged_config_is_unchanged() {
    let checksum = crc32c::crc32c(include_bytes!("../../packaging/detcd.yaml"));
    assert_eq!(checksum, 0x5065_e2c8, "packaging/detcd.yaml must not change between releases");
}
