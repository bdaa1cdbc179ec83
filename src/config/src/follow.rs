//! The settings with which a cluster follows another (`docs/switch.md`).

use crate::flags::Flags;
use crate::raw;
use crate::tls::PortTls;
use crate::url::Url;

/// `--follow` and the flags that belong to it. An empty text means "not set".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follow {
    /// Client URLs of the source; at least one.
    pub urls: Vec<Url>,
    /// The CAs of the source's certificates.
    pub trusted_ca_file: String,
    /// The certificate that is shown to the source.
    pub cert_file: String,
    /// Its private key.
    pub key_file: String,
    /// The user to log in as.
    pub user: String,
    /// The file with this user's password.
    pub password_file: String,
    /// The addresses at which the clients of the source arrive.
    pub front_urls: Vec<Url>,
    /// Where their connections go until the switch. It is set exactly if there are such addresses.
    pub forward_url: Option<Url>,
}

impl Follow {
    pub(crate) fn read(flags: &Flags, clients: &PortTls) -> Result<Option<Follow>, String> {
        let urls = raw::urls("follow", &flags.follow)?;
        check_dependent_flags(flags)?;
        if urls.is_empty() {
            return Ok(None);
        }

        let front_urls = flags.listen_front_urls.clone();
        let mut forward = raw::urls("forward-url", &flags.forward_url)?;
        if forward.len() > 1 {
            return Err("--forward-url takes one URL: that of the source on this machine".into());
        }
        for front in &front_urls {
            front.check_bindable()?;
            if let Some(to) = forward.iter().find(|to| to.is_secure() != front.is_secure()) {
                return Err(format!(
                    "{} is forwarded to {}, so both must have TLS, or neither",
                    front.text, to.text
                ));
            }
            let is_front = |url: &&Url| {
                let is_local = |url: &Url| {
                    url.host == "localhost" || url.ip().is_some_and(|ip| ip.is_loopback())
                };
                let is_wildcard = front.ip().is_some_and(|ip| ip.is_unspecified());
                let has_name = [&front.host, &url.host].iter().any(|host| *host == "localhost");
                let is_same = is_local(url) && (is_wildcard || has_name && is_local(front));
                url.port == front.port && (url.host == front.host || is_same)
            };
            if let Some(url) = urls.iter().chain(&forward).find(is_front) {
                return Err(format!(
                    "{} is in --listen-front-urls: --follow and --forward-url need the private \
                     address of the source",
                    url.text
                ));
            }
        }
        check_guard(flags, &urls, clients)?;

        Ok(Some(Follow {
            urls,
            trusted_ca_file: flags.follow_trusted_ca_file.clone(),
            cert_file: flags.follow_cert_file.clone(),
            key_file: flags.follow_key_file.clone(),
            user: flags.follow_user.clone(),
            password_file: flags.follow_password_file.clone(),
            front_urls,
            forward_url: forward.pop(),
        }))
    }
}

/// Checks the flags that need `--follow`, and those that come in pairs.
fn check_dependent_flags(flags: &Flags) -> Result<(), String> {
    // The name of each flag, and whether it is set.
    let ca = ("follow-trusted-ca-file", !flags.follow_trusted_ca_file.is_empty());
    let cert = ("follow-cert-file", !flags.follow_cert_file.is_empty());
    let key = ("follow-key-file", !flags.follow_key_file.is_empty());
    let user = ("follow-user", !flags.follow_user.is_empty());
    let password = ("follow-password-file", !flags.follow_password_file.is_empty());
    let front = ("listen-front-urls", !flags.listen_front_urls.is_empty());
    let forward = ("forward-url", !flags.forward_url.is_empty());

    for (flag, is_set) in [ca, cert, key, user, password, front, forward] {
        if is_set && flags.follow.is_empty() {
            return Err(format!("--{flag} needs --follow"));
        }
    }

    for ((one, has_one), (other, has_other)) in [(cert, key), (user, password), (front, forward)] {
        if has_one != has_other {
            return Err(format!("--{one} and --{other} must be given together"));
        }
    }
    Ok(())
}

/// Refuses a copy whose client ports are guarded less than those of its source. A source that needs
/// no certificate ignores one, so having one for it means that it demands one.
fn check_guard(flags: &Flags, source_urls: &[Url], clients: &PortTls) -> Result<(), String> {
    const RULE: &str = "the copy must be guarded like its source";
    if !source_urls.iter().any(Url::is_secure) {
        return Ok(());
    }

    for (flag, urls) in [
        ("listen-client-urls", &flags.listen_client_urls),
        ("listen-client-http-urls", &flags.listen_client_http_urls),
        ("listen-front-urls", &flags.listen_front_urls),
    ] {
        if let Some(plain) = urls.iter().find(|url| !url.is_secure()) {
            return Err(format!(
                "{RULE}: --follow has TLS, and {} in --{flag} has none. Use https, with the \
                 source's --cert-file and --key-file",
                plain.text
            ));
        }
    }

    if !flags.follow_cert_file.is_empty() && !clients.asks_for_certificates() {
        return Err(format!(
            "{RULE}: this member shows the source a certificate, and asks its own clients for \
             none. Set --client-cert-auth and the source's --trusted-ca-file. If the source \
             demands no certificate, drop --follow-cert-file and --follow-key-file"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::settings::load;

    fn refusal(flags: &str) -> Option<String> {
        let flags: Vec<String> = flags.split_whitespace().map(String::from).collect();
        load(&flags, &[], |_| Ok(String::new())).err().map(|error| format!("{error:?}"))
    }

    #[test]
    fn a_copy_that_is_guarded_less_than_its_source_does_not_start() {
        let plain = "--follow=https://10.0.0.1:2379 --follow-cert-file=c --follow-key-file=k";
        assert!(refusal(plain).is_some_and(|text| text.contains("has none")));

        let encrypted = format!(
            "{plain} --cert-file=c --key-file=k --listen-client-urls=https://127.0.0.1:1 \
             --advertise-client-urls=https://127.0.0.1:1"
        );
        assert!(refusal(&encrypted).is_some_and(|text| text.contains("--client-cert-auth")));
        assert_eq!(refusal(&format!("{encrypted} --client-cert-auth --trusted-ca-file=a")), None);
    }
}
