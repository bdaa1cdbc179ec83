//! The output directory: the files of each step, `install.sh` and `env`.

use super::error::{Error, Result};
use super::plan::Plan;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// The output files and the parts of `install.sh` that depend on whether etcd runs as a static pod
/// or as a systemd service.
pub(super) struct Bundle {
    /// The path of each file in the output directory, and its contents.
    pub(super) files: Vec<(&'static str, String)>,
    /// The shell functions that `steps.sh` calls.
    pub(super) functions: &'static str,
    /// The shell variables that those functions read.
    pub(super) variables: Vec<(&'static str, String)>,
}

impl Bundle {
    /// Creates `directory`, which must not exist: it may hold the only copy of etcd's original
    /// files. After an error, nothing new is left.
    pub(super) fn write(mut self, directory: &Path, plan: &Plan) -> Result<()> {
        self.files.push(("install.sh", self.script(plan)));
        self.files.push(("env", environment(plan)));

        DirBuilder::new().mode(0o700).create(directory).map_err(Error::at(directory))?;
        for (name, text) in &self.files {
            let path = directory.join(name);
            if let Err(error) = write_file(&path, text) {
                fs::remove_dir_all(directory).map_err(Error::at(directory))?;
                return Err(Error::File(path, error));
            }
        }
        Ok(())
    }

    /// The text of `install.sh`: the variables, the functions for a pod or a service, and
    /// `steps.sh`.
    fn script(&self, plan: &Plan) -> String {
        let mut script = String::from(
            "#!/bin/sh\n\
             # Installs the files of one step on this node. `detcdctl migrate files` wrote it.\n\
             set -eu\n\n",
        );

        let shared = [
            ("name", plan.last["name"].clone()),
            ("data_dir", plan.last["data-dir"].clone()),
            ("public_url", plan.public_url.clone()),
            ("private_url", plan.front["forward-url"].clone()),
            ("own_url", plan.own_url.clone()),
            ("final_peer_urls", plan.last["initial-advertise-peer-urls"].clone()),
        ];
        for (name, value) in shared.iter().chain(&self.variables) {
            script += &format!("{name}={}\n", shell_word(value));
        }
        format!("{script}\n{}\n{}", self.functions, include_str!("steps.sh"))
    }
}

fn write_file(path: &Path, text: &str) -> io::Result<()> {
    fs::create_dir_all(path.parent().expect("it is in the output directory"))?;
    fs::write(path, text)
}

/// The text of the file `env`, which gives detcdctl the endpoints and credentials for detcd.
fn environment(plan: &Plan) -> String {
    let mut text = String::from("# Points detcdctl at detcd's own ports, until the final step.\n");
    text += &format!("export ETCDCTL_ENDPOINTS={}\n", shell_word(&plan.endpoints));

    for (variable, flag) in [
        ("CACERT", "follow-trusted-ca-file"),
        ("CERT", "follow-cert-file"),
        ("KEY", "follow-key-file"),
        ("USER", "follow-user"),
    ] {
        if let Some(value) = plan.follow.get(flag) {
            text += &format!("export ETCDCTL_{variable}={}\n", shell_word(value));
        }
    }
    if let Some(path) = plan.follow.get("follow-password-file") {
        text += &format!("export ETCDCTL_PASSWORD=\"$(cat {})\"\n", shell_word(path));
    }
    text
}

/// Quotes a text for a POSIX shell, if it needs that.
pub(super) fn shell_word(text: &str) -> String {
    if is_plain_word(text) {
        return text.to_string();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Whether a shell and systemd both take a text literally, and as one word.
pub(super) fn is_plain_word(text: &str) -> bool {
    !text.is_empty()
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_=/.,:".contains(letter))
}
