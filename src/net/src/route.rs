//! The addresses behind a URL, and the comparison of URLs by their addresses.

use detcd_config::url::{Scheme, Url};
use detcd_env::{Resolver, names};
use futures::future::try_join_all;
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a comparison waits for names that do not resolve yet, and the pause between its
/// attempts. Both are etcd's (`pkg/netutil`).
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// One way to a server: a URL, and one address of its host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// Says whether TLS is used, and which name the certificate must have.
    pub url: Url,
    /// `None` for a Unix socket.
    pub address: Option<SocketAddr>,
}

impl Route {
    /// The only route of a URL; `None` if it has a host name.
    pub fn fixed(url: &Url) -> Option<Route> {
        match url.socket_path() {
            Some(_) => Some(Route { url: url.clone(), address: None }),
            None => Some(Route::at(url, names::literal(&url.host)?)),
        }
    }

    /// All routes of a URL. The caller limits the time. The error is a text for the operator.
    pub async fn all(url: &Url, resolver: &Resolver) -> Result<Vec<Route>, String> {
        if let Some(route) = Route::fixed(url) {
            return Ok(vec![route]);
        }
        let addresses = resolver.addresses(&url.host).await.map_err(|error| error.to_string())?;
        Ok(addresses.into_iter().map(|address| Route::at(url, address)).collect())
    }

    fn at(url: &Url, mut address: SocketAddr) -> Route {
        address.set_port(url.port);
        Route { url: url.clone(), address: Some(address) }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address.filter(|_| Route::fixed(&self.url).is_none()) {
            Some(address) => write!(f, "{} at {}", self.url.text, address.ip()),
            None => f.write_str(&self.url.text),
        }
    }
}

/// Checks that two lists name the same peer URLs (etcd, `netutil.URLStringsEqual`). Only names that
/// differ are looked up, for up to 30 seconds. The error is a text for the operator.
pub async fn check_same_urls(
    one: &[String],
    other: &[String],
    resolver: &Resolver,
) -> Result<(), String> {
    let only = |these: &[String], those: &[String]| -> Result<Vec<Url>, String> {
        these
            .iter()
            .filter(|url| !those.contains(url))
            .map(|url| Url::parse(url).map_err(|error| error.to_string()))
            .collect()
    };
    let (left, right) = (only(one, other)?, only(other, one)?);
    let ports = |urls: &[Url]| -> Vec<(Scheme, u16)> {
        let mut ports: Vec<_> = urls.iter().map(|url| (url.scheme, url.port)).collect();
        ports.sort_unstable();
        ports
    };
    if ports(&left) != ports(&right) {
        return Err(format!("{one:?} != {other:?}"));
    }
    let mut lookups = Vec::new();
    for url in left.iter().chain(&right) {
        lookups.push(resolved(url, resolver));
    }
    let all = try_join_all(lookups).await?;
    let (left, right) = all.split_at(left.len());
    let covers = |these: &[BTreeSet<String>], those: &[BTreeSet<String>]| {
        these.iter().all(|this| those.iter().any(|that| !this.is_disjoint(that)))
    };
    match covers(left, right) && covers(right, left) {
        true => Ok(()),
        false => Err(format!("resolved urls: {left:?} != {right:?}")),
    }
}

/// Checks that the URLs of the member `name` in the initial cluster are those that it advertises
/// (etcd, `advertiseMatchesCluster`). The error is a text for the operator.
pub async fn check_advertised(
    name: &str,
    listed: &[String],
    advertised: &[String],
    resolver: &Resolver,
) -> Result<(), String> {
    check_same_urls(advertised, listed, resolver).await.map_err(|error| {
        let (listed, advertised) = (listed.join(","), advertised.join(","));
        format!(
            "--initial-cluster has {name}={listed} but missing from \
             --initial-advertise-peer-urls={advertised} ({error})"
        )
    })
}

/// A URL with each address of its host. As in etcd, `localhost` stays a name.
async fn resolved(url: &Url, resolver: &Resolver) -> Result<BTreeSet<String>, String> {
    if url.host == "localhost" || url.socket_path().is_some() {
        return Ok(BTreeSet::from([url.text.clone()]));
    }
    let (clock, mut last) = (resolver.clock(), format!("lookup {}: no response", url.host));
    let attempts = async {
        loop {
            match Route::all(url, resolver).await {
                Ok(routes) => return routes,
                Err(error) => last = error,
            }
            tracing::warn!(url = url.text, error = last, "failed to resolve URL Host");
            clock.sleep(RETRY_PAUSE).await;
        }
    };
    let routes = clock.within(COMPARISON_TIMEOUT, attempts).await;
    let routes = routes.ok_or_else(|| format!("failed to resolve {:?} ({last})", url.text))?;
    let scheme = if url.is_secure() { "https" } else { "http" };
    let shown = |at: SocketAddr| SocketAddr::new(at.ip().to_canonical(), at.port());
    let addresses = routes.into_iter().filter_map(|route| route.address);
    Ok(addresses.map(|address| format!("{scheme}://{}", shown(address))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::names::Names;
    use futures::future::BoxFuture;
    use std::io;
    use std::net::IpAddr;
    use std::sync::Arc;

    /// Every name has the same two addresses.
    struct Two;

    impl Names for Two {
        fn addresses(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
            let found = ["[fd00::1]:0", "127.0.0.1:0"].map(|text| text.parse().unwrap());
            Box::pin(async move { Ok(found.to_vec()) })
        }

        fn hosts(&self, _: IpAddr) -> BoxFuture<'static, io::Result<Vec<String>>> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test]
    async fn urls_are_compared_by_their_addresses() {
        let resolver = Resolver::new(Arc::new(Two), Arc::new(detcd_env::ManualClock::new()));
        let list = |text: &str| text.split(',').map(str::to_string).collect::<Vec<_>>();
        for (one, other, is_same) in [
            ("http://a:1", "http://127.0.0.1:1", true),
            ("http://a:1", "http://b:1", true),
            ("http://[fd00:0::1]:1", "http://[fd00::1]:1", true),
            ("http://a:1,unix://b", "unix://b,http://[fd00::1]:1", true),
            ("http://a:1", "http://127.0.0.2:1", false),
            ("http://a:1", "http://127.0.0.1:2", false),
            ("http://a:1", "https://a:1", false),
            ("http://a:1", "http://a:1,http://b:1", false),
            ("http://localhost:1", "http://127.0.0.1:1", false),
        ] {
            let checked = check_same_urls(&list(one), &list(other), &resolver).await;
            assert_eq!(checked.is_ok(), is_same, "{one} and {other}: {checked:?}");
        }
    }
}
