//! `detcdutl check-config`: validates a server configuration and reports security risks.

use crate::local_error::LocalError;
use anyhow::{Result, bail};
use clap::Args;
use detcd_config::auth_token::AuthToken;
use detcd_config::settings::{Config, Start, load};
use detcd_config::{security_warnings, yaml};
use detcd_env::escape::printable;
use detcd_env::{Clock, RealClock, text};
use detcd_jwt::Jwt;
use detcd_net::tls::{check_files, shares_ca};

/// Validate a server configuration and report security risks.
#[derive(Args)]
#[command(after_help = "Example: detcdutl check-config --config-file /etc/detcd/detcd.yaml")]
pub(crate) struct CheckConfig {
    /// Server flags to check. ETCD_* environment variables also apply.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

/// Prints the warnings for a server configuration. Fails if the server would not start, or would be
/// exposed to unauthenticated clients.
pub(crate) fn run(args: &CheckConfig) -> Result<()> {
    let config = load_config(&args.flags)?;
    for warning in &config.warnings {
        println!("warning  {}", printable(warning));
    }

    // Load the keys and certificates, as the server does at startup.
    if let AuthToken::Jwt(jwt) = &config.auth_token
        && let (_, Some(warning)) = Jwt::open(jwt)?
    {
        println!("warning  {warning}");
    }
    let now = RealClock::new().wall();
    for warning in check_files(&config, now)? {
        println!("warning  {warning}");
    }

    // Whether authentication is enabled is stored with the data, so it is unknown here.
    let warnings = security_warnings(&config, None, shares_ca(&config.tls, now)?);
    for warning in &warnings {
        println!("open     {}", printable(warning));
    }
    if !warnings.is_empty() {
        bail!(LocalError::InsecureSettings { count: warnings.len() });
    }

    let caveat = if config.warnings.is_empty() { "" } else { ", but review the warnings above" };
    println!("ok       no security warnings{caveat}");
    Ok(())
}

fn load_config(flags: &[String]) -> Result<Box<Config>> {
    let variables: Vec<(String, String)> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();

    // `load` keeps only the text of an I/O error, but the hint needs its kind.
    let mut read_error = None;
    let loaded = load(flags, &variables, |path| {
        let contents = text::read_file(path, yaml::FILE_BYTES_MAX);
        yaml::to_text(contents.inspect_err(|error| read_error = Some(error.kind()))?)
    });

    match (loaded, read_error) {
        (Ok(Start::Run(config)), _) => Ok(config),
        (Ok(Start::Help | Start::Version), _) => bail!("there are no settings to check"),
        (Err(error), Some(kind)) => {
            Err(anyhow::Error::new(std::io::Error::from(kind))
                .context(printable(&error.to_string())))
        }
        (Err(error), None) => bail!(printable(&error.to_string())),
    }
}
