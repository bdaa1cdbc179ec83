//! The options that every command has: the cluster to talk to, the user, and the form of the
//! output. What the command line does not give comes from variables such as `ETCDCTL_ENDPOINTS`.

use crate::args::parse_bool;
use crate::failure::{BAD_FEATURE, Failure, Result};
use crate::output::{Format, Output};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches};
use detcd_client::{Client, Config, Rpc};
use detcd_config::duration;
use std::env;
use std::time::Duration;

/// One option: its name, its default, and its help.
struct Global {
    name: &'static str,
    short: Option<char>,
    default: &'static str,
    kind: Kind,
    help: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Text,
    Switch,
}

const fn text(name: &'static str, default: &'static str, help: &'static str) -> Global {
    Global { name, short: None, default, kind: Kind::Text, help }
}

const fn switch(name: &'static str, default: &'static str, help: &'static str) -> Global {
    Global { name, short: None, default, kind: Kind::Switch, help }
}

const GLOBALS: [Global; 21] = [
    text("endpoints", "127.0.0.1:2379", "Addresses of members, separated by commas"),
    Global {
        short: Some('w'),
        ..text("write-out", "simple", "Form of the output: simple, json, fields, table or protobuf")
    },
    switch("hex", "false", "Print keys, values and ids in hexadecimal"),
    text("user", "", "User, as NAME or NAME:PASSWORD; asks for a password that is missing"),
    text("password", "", "Password of the user"),
    text("auth-jwt-token", "", "Token of a user (JWT), instead of a name and a password"),
    text(
        "cacert",
        "",
        "Trust servers whose certificates are signed by the authorities in this file",
    ),
    text("cert", "", "Show this certificate to the server"),
    text("key", "", "Private key of the certificate"),
    switch(
        "insecure-skip-tls-verify",
        "false",
        "Trust any certificate of the server (for tests only)",
    ),
    switch(
        "insecure-transport",
        "true",
        "Use TLS only for https endpoints, or if a certificate is given",
    ),
    text("command-timeout", "5s", "Limit for a short command"),
    text("dial-timeout", "2s", "Limit for one attempt to connect"),
    text("keepalive-time", "2s", "Check a connection that was silent for so long"),
    text("keepalive-timeout", "6s", "Close a connection that does not answer this check"),
    text("max-request-bytes", "0", "Limit for the size of a request; 0 for 2 MiB"),
    text("max-recv-bytes", "0", "Limit for the size of an answer; 0 for 2 GiB"),
    switch("debug", "false", "Print the options, and each attempt to connect"),
    Global { short: Some('d'), ..text("discovery-srv", "", "Not supported: use --endpoints") },
    text("discovery-srv-name", "", "Not supported: use --endpoints"),
    switch("insecure-discovery", "true", "Not supported: use --endpoints"),
];

/// Options whose values are shown to nobody.
const SECRETS: [&str; 3] = ["user", "password", "auth-jwt-token"];

/// Variables with the same prefix that are no options.
const OTHER_VARIABLES: [&str; 3] = ["ETCDCTL_API", "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

/// The arguments for clap. They are accepted before and after the name of a command. Only the
/// command `options` lists them.
pub fn args(are_shown: bool) -> impl Iterator<Item = Arg> {
    GLOBALS.iter().map(move |global| {
        let arg = Arg::new(global.name).long(global.name).help(global.help).global(true);
        let arg = arg.allow_hyphen_values(true).hide(!are_shown);
        let arg = if let Some(short) = global.short { arg.short(short) } else { arg };
        let arg = if global.help.starts_with("Not ") { arg.hide(true) } else { arg };
        match global.kind {
            Kind::Text if global.default.is_empty() => arg.value_name("TEXT"),
            Kind::Text => arg.value_name("TEXT").default_value(global.default),
            Kind::Switch => {
                let arg = arg.num_args(0..=1).require_equals(true).default_missing_value("true");
                arg.value_name("BOOL").default_value(global.default)
            }
        }
        .action(ArgAction::Append)
    })
}

/// The value of each option.
#[derive(Clone)]
pub struct Options {
    pub client: Config,
    pub output: Output,
    /// Whether the command timeout was given, so that it holds for long commands too.
    pub limits_long_commands: bool,
}

impl Options {
    pub async fn connect(&self) -> Result<Client> {
        Ok(Client::connect(self.client.clone()).await?)
    }

    pub async fn connect_to(&self, endpoint: &str) -> Result<Client> {
        Ok(Client::connect(self.client.with_endpoint(endpoint)).await?)
    }

    /// Connects, and sends one request.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response> {
        Ok(self.connect().await?.call(request).await?)
    }

    pub fn read(matches: &ArgMatches) -> Result<Options> {
        let given = Given(matches);
        if given.switch("debug")? {
            for global in &GLOBALS {
                let shown = match given.text(global.name) {
                    text if !text.is_empty() && SECRETS.contains(&global.name) => "***".into(),
                    text => text,
                };
                eprintln!("{}={shown}", variable(global.name));
            }
        }
        warn_of_unknown_variables();
        if !given.text("discovery-srv").is_empty() {
            return Err(Failure::new(
                BAD_FEATURE,
                "--discovery-srv is not supported: name the members with --endpoints",
            ));
        }
        for name in ["cert", "key", "cacert"] {
            if given.is_given(name) && given.text(name).is_empty() {
                return Err(Failure::misuse(format!("empty string is passed to --{name} option")));
            }
        }
        let endpoints = given.list("endpoints");
        let size = |name: &str, default: usize| {
            let text = given.text(name);
            let size = text.parse::<usize>().map_err(|_| given.invalid(name, "not a size"));
            size.map(|size| if size == 0 { default } else { size })
        };
        let (user, password) =
            split_user(given.text("user"), given.text("password"), "Password: ")?;
        let format = Format::parse(&given.text("write-out"))?;
        let output = Output { format, hex: given.switch("hex")? };
        let client = Config {
            endpoints,
            user,
            password,
            token: given.text("auth-jwt-token"),
            cacert: given.text("cacert"),
            cert: given.text("cert"),
            key: given.text("key"),
            insecure_skip_tls_verify: given.switch("insecure-skip-tls-verify")?,
            insecure_transport: given.switch("insecure-transport")?,
            command_timeout: given.duration("command-timeout")?,
            dial_timeout: given.duration("dial-timeout")?,
            keepalive_time: given.duration("keepalive-time")?,
            keepalive_timeout: given.duration("keepalive-timeout")?,
            max_request_bytes: size("max-request-bytes", 2 << 20)?,
            max_recv_bytes: size("max-recv-bytes", i32::MAX as usize)?,
            on_warning: |line| eprintln!("Warning: {line}"),
            on_dial: if given.switch("debug")? { |line| eprintln!("{line}") } else { |_| {} },
        };
        Ok(Options { client, output, limits_long_commands: given.is_given("command-timeout") })
    }
}

/// The value of a single option, for commands without a server.
pub fn last_text(matches: &ArgMatches, name: &str) -> String {
    Given(matches).text(name)
}

/// Splits `NAME:PASSWORD`, and asks for a password that is missing.
pub fn split_user(user: String, password: String, prompt: &str) -> Result<(String, String)> {
    if user.is_empty() || !password.is_empty() {
        return Ok((user, password));
    }
    match user.split_once(':') {
        Some((name, password)) => Ok((name.to_string(), password.to_string())),
        None => Ok((user, rpassword::prompt_password(prompt)?)),
    }
}

/// Finds the value of an option: on the command line, in a variable, or its default.
struct Given<'a>(&'a ArgMatches);

impl Given<'_> {
    fn is_given(&self, name: &str) -> bool {
        self.0.value_source(name) == Some(ValueSource::CommandLine)
    }

    fn values(&self, name: &str) -> Vec<String> {
        let all = || self.0.get_many::<String>(name).unwrap_or_default().cloned().collect();
        if self.is_given(name) {
            return all();
        }
        match env::var(variable(name)) {
            Ok(value) if !value.is_empty() => vec![value],
            _ => all(),
        }
    }

    /// The last value: a flag that is repeated replaces the one before.
    fn text(&self, name: &str) -> String {
        self.values(name).pop().unwrap_or_default()
    }

    fn list(&self, name: &str) -> Vec<String> {
        let values = self.values(name);
        let parts = values.iter().flat_map(|value| value.split(',')).map(str::trim);
        parts.filter(|part| !part.is_empty()).map(str::to_string).collect()
    }

    fn switch(&self, name: &str) -> Result<bool> {
        parse_bool(&self.text(name)).map_err(|reason| self.invalid(name, &reason))
    }

    fn duration(&self, name: &str) -> Result<Duration> {
        let text = self.text(name);
        let wrong = || format!("time: invalid duration {text:?}");
        duration::parse(&text).ok_or_else(|| self.invalid(name, &wrong()))
    }

    fn invalid(&self, name: &str, reason: &str) -> Failure {
        let value = self.text(name);
        Failure::of(format!("invalid argument {value:?} for \"--{name}\" flag: {reason}"))
    }
}

fn variable(option: &str) -> String {
    format!("ETCDCTL_{}", option.replace('-', "_").to_uppercase())
}

/// A variable with a misspelled name would have no effect.
fn warn_of_unknown_variables() {
    let known = |name: &str| {
        OTHER_VARIABLES.contains(&name)
            || GLOBALS.iter().any(|global| variable(global.name) == name)
    };
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("ETCDCTL_") && !known(&name) {
            eprintln!("Warning: the variable {name} belongs to no option");
        }
    }
}
