//! Types the commands in `testdata/cases/` twice: with etcd and its tools, and with detcd and its
//! tools. Each file is one shell, in a directory, a network and a list of processes of its own.
//!
//! | a line that begins with | is |
//! |---|---|
//! | `$ `, `> ` | a command, and its continuation; `functions.sh` defines some |
//! | `3.7$ ` | a command that an older etcd does not get |
//! | two spaces | what the command must print on the standard output |
//! | `etcd: `, `detcd: ` | the same for one of them: a difference on purpose |

use crate::settings::{server, tool};
use crate::{Outcome, no_faults, text};
use harness::Transcript;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) const FILES: [&str; 4] = ["settings", "tools", "files", "tls"];
const DIR: &str = "tests/compat/testdata/cases";
const SECONDS_MAX: &str = "600";

/// A server and its tools.
pub(crate) struct Programs {
    pub(crate) name: &'static str,
    /// Whether it is an etcd before 3.7.
    pub(crate) is_old: bool,
    server: PathBuf,
    ctl: PathBuf,
    utl: PathBuf,
}

impl Programs {
    pub(crate) fn etcd() -> Outcome<Programs> {
        let (server, ctl) = (tool("DETCD_ETCD")?, tool("DETCD_ETCDCTL")?);
        let version = Command::new(&server).arg("--version").output().map_err(text)?;
        let is_old = !version.stdout.starts_with(b"etcd Version: 3.7.");
        // Before 3.5, etcdctl restored backups.
        let utl = Some(ctl.with_file_name("etcdutl")).filter(|utl| utl.exists());
        Ok(Programs { name: "etcd", is_old, server, utl: utl.unwrap_or_else(|| ctl.clone()), ctl })
    }

    pub(crate) fn detcd() -> Programs {
        let [ctl, utl] = ["detcdctl", "detcdutl"].map(|name| harness::binary(name).into());
        Programs { name: "detcd", is_old: false, server: server(), ctl, utl }
    }

    /// Runs commands in one shell. Returns the output of each.
    pub(crate) fn run(&self, commands: &[String]) -> Outcome<Vec<String>> {
        let mut script = fs::read_to_string(Path::new(DIR).join("functions.sh")).map_err(text)?;
        script.push_str(&Transcript::script(commands));
        let dir = harness::scratch_dir("cases").map_err(text)?;
        fs::write(dir.join("script"), script).map_err(text)?;
        let mut shell = Command::new("timeout");
        shell.args(["--signal=KILL", SECONDS_MAX, "unshare", "--user", "--map-root-user", "--net"]);
        shell.args(["--pid", "--kill-child", "--mount-proc", "bash", "script"]).current_dir(&dir);
        shell.envs([("SERVER", &self.server), ("CTL", &self.ctl), ("UTL", &self.utl)]);
        let transcript = Transcript::record(&mut shell);
        fs::remove_dir_all(dir).map_err(text)?;

        let transcript = transcript.map_err(text)?;
        if transcript.finished_count < commands.len() {
            return Err(format!("{}: the shell ended early: {}", self.name, transcript.shell));
        }
        Ok(transcript.steps)
    }
}

pub(crate) fn check(file: &str) -> Outcome {
    let cases = fs::read_to_string(format!("{DIR}/{file}.txt")).map_err(text)?;
    let mut faults = 0;
    for programs in [Programs::etcd()?, Programs::detcd()] {
        let (commands, expected) = read(&cases, &programs);
        for ((command, expected), found) in
            commands.iter().zip(expected).zip(programs.run(&commands)?)
        {
            if found != expected {
                println!("{}: $ {command}\nexpected:\n{expected}found:\n{found}", programs.name);
                faults += 1;
            }
        }
    }
    no_faults(faults)
}

/// The commands for these programs, and what each must print.
fn read(cases: &str, programs: &Programs) -> (Vec<String>, Vec<String>) {
    let mut all: Vec<(bool, String, String)> = Vec::new();
    for line in cases.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (mark, rest) = line.split_once(' ').expect("a line begins with a mark");
        if mark.ends_with('$') {
            all.push((mark == "$" || !programs.is_old, rest.to_string(), String::new()));
            continue;
        }
        let (_, command, expected) = all.last_mut().expect("a command comes first");
        match mark {
            ">" => *command += &format!(" {rest}"),
            "" => *expected += &format!("{}\n", rest.trim_start()),
            "etcd:" | "detcd:" if mark.starts_with(programs.name) => {
                *expected += &format!("{rest}\n");
            }
            "etcd:" | "detcd:" => {}
            _ => panic!("unknown mark: {line}"),
        }
    }
    let typed = all.into_iter().filter(|(is_typed, ..)| *is_typed);
    typed.map(|(_, command, expected)| (command, expected)).unzip()
}
