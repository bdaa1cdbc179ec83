//! `detcdutl check`: whether a server would start with these settings, and what they leave open.

use clap::Args;
use detcd_config::auth_token::AuthToken;
use detcd_config::security_warnings;
use detcd_config::settings::{ConfigError, Start, load};
use detcd_env::{Clock, RealClock};
use detcd_jwt::Jwt;
use detcd_net::tls::{check_files, shares_ca};

/// Checks the settings of a server, and lists what they leave open to unauthenticated clients.
#[derive(Args)]
#[command(after_help = "Example: detcdutl check --config-file /etc/detcd/detcd.yaml")]
pub(crate) struct Check {
    /// The flags of the server; its variables (ETCD_...) count too.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

/// # Errors
/// When the server would not start, or when something is open.
pub(crate) fn check(args: &Check) -> Result<(), String> {
    let variables: Vec<(String, String)> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let config = match load(&args.flags, &variables, |path| std::fs::read_to_string(path)) {
        Ok(Start::Run(config)) => config,
        Ok(Start::Help | Start::Version) => return Err("there are no settings to check".into()),
        Err(ConfigError::Usage(text) | ConfigError::Invalid(text)) => return Err(text),
    };
    config.warnings.iter().for_each(|warning| println!("warning  {warning}"));
    if let AuthToken::Jwt(jwt) = &config.auth_token {
        let (_, warning) = Jwt::open(jwt).map_err(|error| error.to_string())?;
        warning.iter().for_each(|warning| println!("warning  {warning}"));
    }
    let now = RealClock::new().wall();
    check_files(&config, now).map_err(|error| error.to_string())?;
    // Users are part of the data, which is not looked at here.
    let open = security_warnings(
        &config,
        None,
        shares_ca(&config.tls, now).map_err(|error| error.to_string())?,
    );
    open.iter().for_each(|opened| println!("open     {opened}"));
    match open.len() {
        0 => {
            println!("ok       no security warnings");
            Ok(())
        }
        number => Err(format!("{number} things are open to unauthenticated clients")),
    }
}
