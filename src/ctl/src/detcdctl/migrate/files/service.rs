//! etcd as a systemd service: reads its settings, and derives the units of each step.
//!
//! The settings come from the running process. systemd has then resolved drop-ins, specifiers and
//! environment files, so none of them can be overlooked.

use super::bundle::{Bundle, is_plain_word};
use super::error::{Error, Result};
use super::etcd::{self, Etcd, Flags, Source};
use super::plan::{ETCD_BLOCKER, Plan};
use detcd_config::yaml;
use detcd_env::platform;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A unit whose main process is etcd.
pub(super) struct Service {
    /// Its full name, such as `etcd.service`.
    unit: String,
    user: String,
    /// Empty for the user's own group.
    group: String,
    supplementary_groups: String,
    working_dir: PathBuf,
    command: Vec<String>,
    /// The text of etcd's `--config-file`.
    config_text: Option<String>,
    /// The path of detcd's program.
    detcd: String,
    pub(super) etcd: Etcd,
    /// etcd's data directory, as an absolute path.
    pub(super) etcd_dir: PathBuf,
}

impl Service {
    /// Asks systemd about a unit. Reading its process needs root, or the unit's user.
    pub(super) fn read(unit: &str, detcd: String) -> Result<Service> {
        let mut show = Command::new("systemctl");
        show.args(["show", "--", unit]).stderr(Stdio::inherit());
        let shown = show.output().map_err(Error::at("systemctl"))?;
        let shown = String::from_utf8_lossy(&shown.stdout);

        let pid = property(&shown, "MainPID").unwrap_or("0");
        if pid == "0" {
            return Err(Error::Unit("does not exist, or is not running"));
        }
        for dependency in ["RequiredBy", "BoundBy", "ConsistsOf"] {
            if let Some(units) = property(&shown, dependency) {
                return Err(Error::RequiredBy(units.to_string()));
            }
        }

        let process = platform::current().process_dir(pid).map_err(Error::at(unit))?;
        let command = read_words(&process.join("cmdline"))?;
        if !command.first().is_some_and(|program| Path::new(program).ends_with("etcd")) {
            return Err(Error::Unit("must run etcd itself, not a container or a script"));
        }
        let working_dir = fs::read_link(process.join("cwd")).map_err(Error::at(&process))?;
        let mut variables = Vec::new();
        for word in read_words(&process.join("environ"))? {
            if let Some((name, value)) = word.split_once('=') {
                variables.push((name.to_string(), value.to_string()));
            }
        }

        let mut config_text = None;
        let given = match Source::of(&command[1..], &variables)? {
            Source::Flags(given) => given,
            Source::File(path) => {
                let text = fs::read_to_string(working_dir.join(&path)).map_err(Error::at(&path))?;
                yaml::parse(config_text.insert(text))?
            }
        };
        let etcd = Etcd::new(given)?;

        Ok(Service {
            unit: property(&shown, "Id").unwrap_or(unit).to_string(),
            user: property(&shown, "User").unwrap_or("root").to_string(),
            group: property(&shown, "Group").unwrap_or("").to_string(),
            supplementary_groups: property(&shown, "SupplementaryGroups").unwrap_or("").to_string(),
            etcd_dir: working_dir.join(&etcd.config.data_dir),
            working_dir,
            command,
            config_text,
            detcd,
            etcd,
        })
    }

    /// Builds detcd's unit for each step, and the drop-in that moves etcd to a private client port.
    pub(super) fn bundle(&self, plan: &Plan) -> Result<Bundle> {
        let mut files = vec![
            ("follow/detcd.service", self.detcd_unit(&plan.follow)),
            ("front/detcd.service", self.detcd_unit(&plan.front)),
            ("final/detcd.service", self.detcd_unit(&plan.last)),
        ];

        // etcd's own files stay as they are. A drop-in overrides them, and giving up removes it.
        let drop_ins = format!("/etc/systemd/system/{}.d", self.unit);
        let urls = &plan.private_listen_urls;
        let command = match &self.config_text {
            Some(text) => {
                files.push(("front/etcd.yaml", with_listen_urls(text, urls)?));
                etcd::with_flag(&self.command, "config-file", &format!("{drop_ins}/zz-detcd.yaml"))
            }
            None => {
                // etcd demands the second flag once the first is given.
                let command = etcd::with_flag(&self.command, "listen-client-urls", urls);
                let advertised = &plan.last["advertise-client-urls"];
                etcd::with_flag(&command, "advertise-client-urls", advertised)
            }
        };
        let drop_in = format!(
            "# Moves etcd to a private client port, behind detcd.\n\
             [Service]\n\
             UnsetEnvironment=ETCD_LISTEN_CLIENT_URLS ETCD_ADVERTISE_CLIENT_URLS ETCD_CONFIG_FILE\n\
             ExecStart=\n\
             ExecStart={}\n",
            exec_line(&command)
        );
        files.push(("front/etcd.conf", drop_in));

        let variables = vec![
            ("etcd_unit", self.unit.clone()),
            ("etcd_blocker", self.etcd_dir.join(ETCD_BLOCKER).display().to_string()),
            ("drop_ins", drop_ins),
            ("user", self.user.clone()),
        ];
        Ok(Bundle { files, functions: include_str!("service.sh"), variables })
    }

    /// The text of detcd's unit. It has etcd's user and working directory, so that it can read the
    /// same key files.
    fn detcd_unit(&self, flags: &Flags) -> String {
        format!(
            include_str!("detcd.service.in"),
            user = self.user,
            group = self.group,
            supplementary_groups = self.supplementary_groups,
            working_dir = self.working_dir.display().to_string().replace('%', "%%"),
            data_dir = unit_word(&flags["data-dir"]),
            command = exec_line(&etcd::command(&self.detcd, flags)),
        )
    }
}

/// A value in the output of `systemctl show`, unless it is empty.
fn property<'a>(shown: &'a str, name: &str) -> Option<&'a str> {
    let value = shown.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='))?;
    if value.is_empty() { None } else { Some(value) }
}

/// Reads a file in which each word ends with a zero byte.
fn read_words(path: &Path) -> Result<Vec<String>> {
    let text = fs::read_to_string(path).map_err(Error::at(path))?;
    Ok(text.split_terminator('\0').map(str::to_string).collect())
}

/// Replaces `listen-client-urls` in etcd's configuration file. Only that line is edited:
/// serializing the whole file again could change its meaning in etcd's older version of YAML.
fn with_listen_urls(text: &str, urls: &str) -> Result<String> {
    let kept: Vec<&str> =
        text.lines().filter(|it| !it.starts_with("listen-client-urls:")).collect();
    let changed = format!("{}\nlisten-client-urls: '{urls}'\n", kept.join("\n"));

    let mut expected = yaml::parse(text)?.values;
    expected.insert("listen-client-urls", urls.to_string());
    if !yaml::parse(&changed).is_ok_and(|given| given.values == expected) {
        let reason = "must have listen-client-urls on one line of its own";
        return Err(Error::Flag { name: "config-file", reason });
    }
    Ok(changed)
}

/// The value of `ExecStart`, with a line for each word.
fn exec_line(command: &[String]) -> String {
    let words: Vec<String> =
        command.iter().map(|word| unit_word(word).replace('$', "$$")).collect();
    words.join(" \\\n    ")
}

/// Quotes a text by the rules of systemd.syntax(7), if it needs that.
fn unit_word(text: &str) -> String {
    if is_plain_word(text) {
        return text.to_string();
    }
    let escaped = text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    format!("\"{}\"", escaped.replace('%', "%%"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_expands_nothing_in_a_value() {
        assert_eq!(exec_line(&[r#"--a=%H $B "c\"#.to_string()]), r#""--a=%%H $$B \"c\\""#);
    }

    #[test]
    fn a_file_in_which_one_line_is_not_the_whole_setting_is_refused() {
        for text in [
            "name: a\nlisten-client-urls:\n  http://127.0.0.1:2379\n",
            r#"{"listen-client-urls": "http://127.0.0.1:2379"}"#,
        ] {
            assert!(with_listen_urls(text, "http://127.0.0.1:12379").is_err(), "{text}");
        }
    }
}
