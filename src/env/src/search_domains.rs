//! Applies the search domains in `/etc/resolv.conf` where musl does not.
//!
//! Suppose a pod with `options ndots:2` looks up `db.shop.svc`. The name has two dots, so every
//! resolver first tries it as is, which fails. Go's resolver and glibc then append the search
//! domains and find `db.shop.svc.cluster.local`, but musl, which our releases use, gives up.

/// The names to try if musl has not found `host`, in order. `conf` is the text of `resolv.conf`.
///
/// The result is empty if `host` ends with a dot, or if it has fewer than `ndots` dots, in which
/// case musl has already tried the search domains.
pub(crate) fn fallback_names(host: &str, conf: &str) -> Vec<String> {
    let mut domains = Vec::new();
    let mut dots_min = 1;
    for line in conf.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            // The last such line wins (resolv.conf(5)).
            Some("search" | "domain") => domains = words.collect(),
            Some("options") => dots_min = words.rev().find_map(ndots).unwrap_or(dots_min),
            _ => {}
        }
    }

    if host.ends_with('.') || host.matches('.').count() < dots_min {
        return Vec::new();
    }

    // The final dot keeps the C library from appending anything more.
    let domains = domains.into_iter().map(|domain| domain.trim_end_matches('.'));
    domains.filter(|domain| !domain.is_empty()).map(|domain| format!("{host}.{domain}.")).collect()
}

/// The number in an option such as `ndots:5`.
fn ndots(option: &str) -> Option<usize> {
    option.strip_prefix("ndots:")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::fallback_names;

    #[test]
    fn last_search_list_applies_to_names_meeting_ndots() {
        let conf = "domain old\n# search x\nsearch svc.local local. .\noptions timeout:1 ndots:2\n";
        assert_eq!(fallback_names("a.b.svc", conf), ["a.b.svc.svc.local.", "a.b.svc.local."]);
        assert_eq!(fallback_names("a.b", "search corp"), ["a.b.corp."]);
    }

    #[test]
    fn absolute_and_already_searched_names_are_not_expanded() {
        assert!(fallback_names("a.b.", "search corp").is_empty());
        assert!(fallback_names("a", "search corp").is_empty());
        assert!(fallback_names("a.b.svc", "search corp\noptions ndots:5").is_empty());
        assert!(fallback_names("a.b", "nameserver 127.0.0.1").is_empty());
    }
}
