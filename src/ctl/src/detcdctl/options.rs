//! Global options, such as the endpoints, credentials and output format. Options missing from the
//! command line are read from environment variables such as `ETCDCTL_ENDPOINTS`.

use crate::command_line::{go_style, means_false};
use crate::detcdctl::failure::cause::BadArgument;
use crate::detcdctl::failure::{BAD_FEATURE, Failure, Result, with_timeout};
use crate::detcdctl::list_flag;
use crate::detcdctl::output::background::BackgroundWriter;
use crate::detcdctl::output::{Format, Output};
use crate::detcdctl::password::ask_password;
use clap::error::ContextKind;
use clap::parser::ValueSource;
use clap::{
    Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches, Parser, value_parser,
};
use detcd_client::{Client, Config, Rpc};
use detcd_config::duration;
use detcd_config::go_syntax::{parse_bool, parse_int};
use detcd_env::escape::printable;
use std::env;
use std::error::Error;
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

/// The items of one occurrence of a list flag. The alias keeps clap from parsing them separately.
type List = Vec<String>;

#[derive(Parser)]
struct Flags {
    /// Comma-separated list of member addresses.
    #[arg(long, default_value = "127.0.0.1:2379", value_parser = list_flag::parse)]
    endpoints: Vec<List>,
    /// Output format: simple, json, fields, table or protobuf.
    #[arg(long, short, value_name = "FORMAT", default_value = "simple")]
    write_out: String,
    /// Print keys, values and IDs in hexadecimal.
    #[arg(long)]
    hex: bool,
    /// Authenticate as NAME or NAME:PASSWORD. Prompts for the password if omitted.
    #[arg(long, default_value = "")]
    user: String,
    /// Password for --user.
    #[arg(long, default_value = "")]
    password: String,
    /// Authenticate with this JWT instead of a username and password.
    #[arg(long, value_name = "TOKEN", default_value = "")]
    auth_jwt_token: String,
    /// CA bundle for verifying server certificates.
    #[arg(long, value_name = "FILE")]
    cacert: Option<String>,
    /// TLS client certificate.
    #[arg(long, value_name = "FILE")]
    cert: Option<String>,
    /// Private key for --cert.
    #[arg(long, value_name = "FILE")]
    key: Option<String>,
    /// Skip server certificate verification (for testing only).
    #[arg(long)]
    insecure_skip_tls_verify: bool,
    /// Use plaintext unless the endpoint is an https URL or a certificate is specified.
    #[arg(long, default_value_t = true)]
    insecure_transport: bool,
    /// Timeout for short-running commands, such as get or put.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration)]
    command_timeout: Duration,
    /// Timeout for each connection attempt.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    dial_timeout: Duration,
    /// Send a keepalive ping after a connection has been idle for this long.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    keepalive_time: Duration,
    /// Close a connection if a keepalive ping gets no response within this time.
    #[arg(long, value_name = "DURATION", default_value = "6s", value_parser = duration)]
    keepalive_timeout: Duration,
    /// Maximum request size, or 0 for 2 MiB.
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = size)]
    max_request_bytes: usize,
    /// Maximum response size, or 0 for 2 GiB.
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = size)]
    max_recv_bytes: usize,
    /// Print the effective options and each connection attempt.
    #[arg(long)]
    debug: bool,
    /// Not supported: use --endpoints.
    #[arg(long, short, hide = true, default_value = "")]
    discovery_srv: String,
    /// Not supported: use --endpoints.
    #[arg(long, hide = true)]
    discovery_srv_name: Option<String>,
    /// Ignored.
    #[arg(long, hide = true, default_value_t = true)]
    insecure_discovery: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("time: invalid duration {0:?}")]
struct InvalidDuration(String);

/// Parses a timeout. As in etcdctl, a negative one has the same effect as 0.
fn duration(text: &str) -> std::result::Result<Duration, InvalidDuration> {
    let duration = match text.strip_prefix('-') {
        Some(rest) if !rest.starts_with('+') => duration::parse(rest).map(|_| Duration::ZERO),
        _ => duration::parse(text),
    };
    duration.ok_or_else(|| InvalidDuration(text.to_string()))
}

/// Parses a size limit. As in etcdctl, a negative one has the same effect as 0.
fn size(text: &str) -> std::result::Result<usize, &'static str> {
    parse_int(text).and_then(|size| size.max(0).try_into().ok()).ok_or("expected a size in bytes")
}

/// Stands in for a timeout that is disabled.
pub(crate) const NEVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// Options whose values `--debug` does not print.
const SECRETS: [&str; 3] = ["user", "password", "auth_jwt_token"];

/// The known `ETCDCTL_` variables that belong to no global option.
const OTHER_VARIABLES: [&str; 3] = ["ETCDCTL_API", "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

/// The global flags, which are accepted before or after any command name. Values remain strings
/// until `Options::read`, so that an invalid value does not break a command that needs no options.
pub(crate) fn args() -> Vec<Arg> {
    let command = go_style(Flags::command());
    let flags = command.get_arguments().cloned();
    flags
        .map(|flag| flag.global(true).action(ArgAction::Append).value_parser(value_parser!(String)))
        .collect()
}

/// The parsed global options.
#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) client: Config,
    pub(crate) output: Output,
    /// Whether the command timeout was set explicitly, in which case it also applies to
    /// long-running commands.
    pub(crate) limits_long_commands: bool,
    /// The limit for [`Options::connect`], which remains when requests have no timeout.
    pub(crate) connect_timeout: Duration,
    debug: bool,
}

impl Options {
    pub(crate) async fn connect(&self) -> Result<Client> {
        let connecting = async { Ok(Client::connect(self.client.clone()).await?) };
        with_timeout(self.connect_timeout, connecting).await
    }

    /// The settings for a client that renews a lease, and therefore must not wait for `stderr`.
    pub(crate) fn session_config(&self, stderr: &BackgroundWriter) -> Config {
        let mut config = self.client.clone();
        let warnings = stderr.clone();
        config.on_warning =
            Arc::new(move |line| warnings.write(format!("Warning: {}\n", printable(line))));
        if self.debug {
            let dials = stderr.clone();
            config.on_dial = Arc::new(move |line| dials.write(format!("{}\n", printable(line))));
        }
        config
    }

    pub(crate) async fn connect_to(&self, endpoint: &str) -> Result<Client> {
        Ok(Client::connect(self.client.with_endpoint(endpoint)).await?)
    }

    /// Connects, and sends one request.
    pub(crate) async fn call<R: Rpc>(&self, request: R) -> Result<R::Response> {
        Ok(self.connect().await?.call(request).await?)
    }

    /// Parses the options from the command line and the environment. May ask for a password.
    pub(crate) fn read(matches: &ArgMatches) -> Result<Options> {
        // Print the raw values before parsing them, so that the user can trace a parse error to a
        // forgotten environment variable.
        if parse_bool(&last_raw_value(matches, "debug")) == Some(true) {
            print_values(matches);
        }

        let flags = parse(matches)?;
        warn_of_unknown_variables();
        if !flags.discovery_srv.is_empty() {
            let text = "--discovery-srv is not supported: specify members with --endpoints";
            return Err(Failure::new(BAD_FEATURE, text));
        }

        let endpoints = flags.endpoints.iter().flatten().map(|endpoint| endpoint.trim());
        let mut client = Config {
            endpoints: endpoints
                .filter(|endpoint| !endpoint.is_empty())
                .map(str::to_string)
                .collect(),
            token: flags.auth_jwt_token,
            cert: file_path("cert", flags.cert)?,
            key: file_path("key", flags.key)?,
            cacert: file_path("cacert", flags.cacert)?,
            insecure_skip_tls_verify: flags.insecure_skip_tls_verify,
            insecure_transport: flags.insecure_transport,
            command_timeout: flags.command_timeout,
            dial_timeout: or_never(flags.dial_timeout),
            keepalive_time: or_never(flags.keepalive_time),
            keepalive_timeout: or_never(flags.keepalive_timeout),
            on_warning: Arc::new(|line| eprintln!("Warning: {}", printable(line))),
            ..Config::default()
        };
        if flags.debug {
            client.on_dial = Arc::new(|line| eprintln!("{}", printable(line)));
        }
        if flags.max_request_bytes != 0 {
            client.max_request_bytes = flags.max_request_bytes;
        }
        if flags.max_recv_bytes != 0 {
            client.max_recv_bytes = flags.max_recv_bytes;
        }
        (client.user, client.password) = split_user(flags.user, flags.password, "Password: ")?;

        let output = Output { format: Format::parse(&flags.write_out)?, hex: flags.hex };
        Ok(Options {
            client,
            output,
            limits_long_commands: is_given(matches, "command_timeout"),
            connect_timeout: flags.command_timeout,
            debug: flags.debug,
        })
    }
}

/// Prints each option as `ETCDCTL_NAME=value`, for `--debug`.
fn print_values(matches: &ArgMatches) {
    for id in args().iter().map(|arg| arg.get_id().as_str()) {
        let text = last_raw_value(matches, id);
        let is_secret = !text.is_empty() && SECRETS.contains(&id);
        eprintln!("{}={}", variable(id), if is_secret { "***" } else { &text });
    }
}

/// The path given by a flag, or an empty string if the flag is unset. An explicitly empty value is
/// an error.
fn file_path(flag: &str, path: Option<String>) -> Result<String> {
    if path.as_deref() == Some("") {
        return Err(Failure::usage(format!("empty string is passed to --{flag} option")));
    }
    Ok(path.unwrap_or_default())
}

pub(crate) fn or_never(timeout: Duration) -> Duration {
    if timeout.is_zero() { NEVER } else { timeout }
}

/// Parses all options by building a synthetic command line from their raw values, whatever the
/// source.
fn parse(matches: &ArgMatches) -> Result<Flags> {
    let command = go_style(Flags::command()).no_binary_name(true);
    let mut words = Vec::new();
    for arg in command.get_arguments().filter(|arg| arg.get_id() != "insecure_discovery") {
        let id = arg.get_id().as_str();
        let long = arg.get_long().expect("each flag has a long name");
        let values = raw_values(matches, id);
        if !is_given(matches, id) {
            check_variable(&command, id, long)?;
        }

        // The last occurrence of a flag wins, except that endpoints accumulate.
        let first = if id == "endpoints" { 0 } else { values.len().saturating_sub(1) };
        words.extend(values[first..].iter().map(|text| format!("--{long}={text}")));
    }

    let matches = command.try_get_matches_from(words).map_err(invalid_value)?;
    Flags::from_arg_matches(&matches).map_err(invalid_value)
}

/// Rejects a malformed environment variable by name. etcdctl uses zero or false instead, which for
/// `ETCDCTL_DIAL_TIMEOUT=3` means no timeout at all.
fn check_variable(command: &Command, id: &str, long: &str) -> Result<()> {
    let name = variable(id);
    let Some(value) = variable_value(id) else { return Ok(()) };
    let text =
        value.to_str().ok_or_else(|| Failure::usage(format!("{name} is not valid UTF-8")))?;

    match command.clone().try_get_matches_from([format!("--{long}={text}")]) {
        Ok(_) => Ok(()),
        Err(error) => Err(invalid_value(error).with_context(&format!("{name}: {{}}"))),
    }
}

/// Rewrites clap's invalid-value error to match Go's pflag.
fn invalid_value(error: clap::Error) -> Failure {
    let usage = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    let flag = usage.split([' ', '[']).next().unwrap_or_default();
    let value = error.get(ContextKind::InvalidValue).map(ToString::to_string).unwrap_or_default();
    let reason = error.source().map(ToString::to_string).unwrap_or_default();
    let failure = Failure::of(format!("invalid argument {value:?} for {flag:?} flag: {reason}"));

    if error.source().is_some_and(|source| source.is::<InvalidDuration>()) {
        return failure.with_bad_argument(BadArgument::Duration);
    }
    failure
}

fn is_given(matches: &ArgMatches, id: &str) -> bool {
    matches.value_source(id) == Some(ValueSource::CommandLine)
}

/// A flag's raw values from the command line, its environment variable or its default, in that
/// order of precedence.
fn raw_values(matches: &ArgMatches, id: &str) -> Vec<String> {
    match variable_value(id).map(OsString::into_string) {
        Some(Ok(value)) if !is_given(matches, id) => vec![value],
        _ => matches.get_many(id).unwrap_or_default().cloned().collect(),
    }
}

pub(crate) fn last_raw_value(matches: &ArgMatches, id: &str) -> String {
    raw_values(matches, id).pop().unwrap_or_default()
}

/// Splits `NAME:PASSWORD`, prompting for the password if it is missing.
pub(crate) fn split_user(user: String, password: String, prompt: &str) -> Result<(String, String)> {
    if user.is_empty() || !password.is_empty() {
        return Ok((user, password));
    }
    match user.split_once(':') {
        Some((name, password)) => Ok((name.to_string(), password.to_string())),
        None => match ask_password(prompt) {
            Ok(password) => Ok((user, password)),
            Err(error) => Err(Failure::of(format!("cannot prompt for the password: {error}"))
                .with_bad_argument(BadArgument::NoTerminalForLogin)),
        },
    }
}

fn variable(id: &str) -> String {
    format!("ETCDCTL_{}", id.to_uppercase())
}

/// The value of an option's environment variable, unless it is unset or empty.
///
/// etcdctl reads every malformed boolean as false. So does this function if the value means false,
/// as `no` does, or if only debugging output depends on it.
fn variable_value(id: &str) -> Option<OsString> {
    let value = env::var_os(variable(id)).filter(|value| !value.is_empty())?;
    let text = value.to_string_lossy();

    let is_switch = args().iter().any(|arg| arg.get_id() == id && arg.is_require_equals_set());
    let is_false = means_false(&text) || (id == "debug" && parse_bool(&text).is_none());
    Some(if is_switch && is_false { "false".into() } else { value })
}

/// Warns about `ETCDCTL_` variables that match no option, because a misspelled one has no effect.
fn warn_of_unknown_variables() {
    let mut known: Vec<String> = args().iter().map(|arg| variable(arg.get_id().as_str())).collect();
    known.extend(OTHER_VARIABLES.map(String::from));

    for (name, _) in env::vars_os().filter(|(_, value)| !value.is_empty()) {
        let name = name.to_string_lossy().into_owned();
        if name.starts_with("ETCDCTL_") && !known.contains(&name) {
            eprintln!("Warning: ignoring unrecognized environment variable {name}");
        }
    }
}
