//! The value of `--user-limits`, such as `ci:requests=100,ci:watches=10,*:bytes=67108864`.

use crate::go_syntax::parse_uint;
use std::collections::BTreeMap;

/// What one user may use of one member. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UserLimit {
    /// Calls a second.
    pub requests: Option<u64>,
    /// Bytes of memory for requests and responses under way.
    pub bytes: Option<u64>,
    /// Watchers, over all streams.
    pub watches: Option<u64>,
}

/// The limits by the name of a user or a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserLimits(BTreeMap<String, UserLimit>);

impl UserLimits {
    /// Reads a list of `USER:LIMIT=NUMBER`, separated by commas.
    ///
    /// # Errors
    /// A text for the operator, which names the item that is not valid.
    pub fn parse(text: &str) -> Result<UserLimits, String> {
        let mut users = BTreeMap::<String, UserLimit>::new();
        for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            let invalid = || {
                format!(
                    "--user-limits: {item:?} must be USER:requests=N, USER:bytes=N or \
                     USER:watches=N, and N at least 1"
                )
            };
            let (user, rest) =
                item.rsplit_once(':').filter(|(user, _)| !user.is_empty()).ok_or_else(invalid)?;
            let (name, number) = rest.split_once('=').ok_or_else(invalid)?;
            let limit = users.entry(user.to_string()).or_default();
            let field = match name {
                "requests" => &mut limit.requests,
                "bytes" => &mut limit.bytes,
                "watches" => &mut limit.watches,
                _ => return Err(invalid()),
            };
            *field = Some(parse_uint(number).filter(|number| *number > 0).ok_or_else(invalid)?);
        }
        Ok(UserLimits(users))
    }

    /// Whether no user has a limit.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The limits of a user. Those that are not set come from `*`, except for `root`.
    pub fn of(&self, user: &str) -> UserLimit {
        let find = |name| self.0.get(name).copied().unwrap_or_default();
        let (own, all) = (find(user), find(if user == "root" { user } else { "*" }));
        UserLimit {
            requests: own.requests.or(all.requests),
            bytes: own.bytes.or(all.bytes),
            watches: own.watches.or(all.watches),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_gets_the_limits_of_all_unless_it_has_its_own_or_is_root() {
        let limits = UserLimits::parse("a:b:requests=5, *:requests=9,*:watches=2").expect("valid");
        let limit =
            |requests| UserLimit { requests: Some(requests), bytes: None, watches: Some(2) };
        assert_eq!([limits.of("a:b"), limits.of("c")], [limit(5), limit(9)]);
        assert_eq!(limits.of("root"), UserLimit::default());
        for invalid in ["a", "a:requests", ":bytes=1", "a:bytes=0", "a:bytes=1G", "a:calls=1"] {
            assert!(UserLimits::parse(invalid).is_err_and(|text| text.contains(invalid)));
        }
    }
}
