//! A DNS cache, so that a slow or dead name server delays only the first connection.
//!
//! Each lookup runs in its own task and continues even if the caller is canceled. A cached result
//! is returned immediately while it is being refreshed, and is kept if the refresh fails (as in RFC
//! 8767).
//!
//! Kubernetes deletes the DNS name of a pod that is not ready, so a deleted name's last addresses
//! are still used for dialing, but no longer for authenticating incoming connections.

use crate::clock::{Clock, MonotonicTime, RealClock};
use crate::locks::Mutex;
use crate::name_resolver::{NameResolver, SystemNameResolver};
use crate::rate_limiter::RateLimiter;
use crate::signal::Signal;
use futures::FutureExt;
use futures::future::{BoxFuture, select_ok};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The minimum interval between lookups of a name. Lookups that take longer are logged as slow.
const PAUSE: Duration = Duration::from_secs(1);
/// How long [`Resolver::any_resolves_to`] waits for a fresh lookup before it uses the cached
/// result.
const FRESH_LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);
/// If a lookup hangs for this long, another is started. The delay doubles with each hung lookup.
const HUNG_LOOKUP_DELAY: Duration = Duration::from_secs(5);
/// The minimum interval between log lines about a name.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The capacity of a cache. When it is full, the entry with the oldest lookup is evicted.
const ENTRIES_MAX: usize = 1024;

/// A host name lookup failed, and no earlier result is cached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lookup {host}: {reason}")]
pub struct LookupError {
    host: String,
    /// The system resolver's error message.
    reason: String,
}

/// Looks up host names, and caches the results. Clones share the cache.
#[derive(Clone)]
pub struct Resolver {
    names: Arc<dyn NameResolver>,
    clock: Arc<dyn Clock>,
    addresses: Cache<Vec<SocketAddr>>,
    hosts: Cache<Vec<String>>,
}

type Cache<T> = Arc<Mutex<BTreeMap<String, Arc<Entry<T>>>>>;

struct Entry<T> {
    key: String,
    lookups: Signal<Lookups<T>>,
    logged: RateLimiter,
}

/// The lookup state for one name or address.
#[derive(Clone, Default)]
struct Lookups<T> {
    /// The result of the most recent successful lookup.
    cached: Option<Cached<T>>,
    /// Whether a name server has reported the name as nonexistent since `cached` was resolved.
    is_deleted: bool,
    /// The error from the last failed lookup.
    error: String,
    last_started_at: Option<MonotonicTime>,
    /// The numbers of lookups that are in progress, and that have finished.
    running: u32,
    ended: u64,
}

#[derive(Clone)]
struct Cached<T> {
    value: T,
    /// When the lookup that found `value` was started.
    started_at: MonotonicTime,
}

/// One caller's use of a cache entry.
struct Query<T> {
    entry: Arc<Entry<T>>,
    /// The number of lookups that had finished when the query started.
    ended_before: u64,
}

impl Resolver {
    /// Creates a resolver with an empty cache.
    pub fn new(names: Arc<dyn NameResolver>, clock: Arc<dyn Clock>) -> Resolver {
        Resolver { names, clock, addresses: Arc::default(), hosts: Arc::default() }
    }

    /// The clock used to time lookups.
    pub fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// The addresses of a host name, with port 0. Waits for a lookup only if none are cached. The
    /// caller must set a timeout.
    ///
    /// # Errors
    /// Fails if the latest lookup failed and no result is cached.
    pub async fn addresses(&self, host: &str) -> Result<Vec<SocketAddr>, LookupError> {
        let Query { entry, ended_before } =
            self.query(&self.addresses, host, || self.names.addresses(host));
        let lookups = entry
            .lookups
            .wait_for(|lookups| lookups.cached.is_some() || lookups.is_fresh(ended_before))
            .await;

        match lookups.cached {
            Some(cached) => Ok(cached.value),
            None => Err(LookupError { host: host.to_string(), reason: lookups.error }),
        }
    }

    /// Whether one of `hosts` belongs to `address`, by a forward or a reverse lookup (etcd,
    /// `isHostInDNS`). A name that begins with `*.` can only match the reverse lookup. The caller
    /// must set a timeout.
    pub async fn any_resolves_to(&self, hosts: &[String], address: IpAddr) -> bool {
        if hosts.is_empty() {
            return false;
        }

        let query = self.query(&self.hosts, &address.to_string(), || self.names.hosts(address));
        let reverse = self.verify(query, |names: &Vec<String>| {
            names.iter().any(|name| hosts.iter().any(|host| matches_host(host, name)))
        });

        let mut checks = Vec::new();
        for host in hosts {
            if host.starts_with('*') {
                continue;
            }
            let query = self.query(&self.addresses, host, || self.names.addresses(host));
            let forward = self.verify(query, move |addresses: &Vec<SocketAddr>| {
                addresses.iter().any(|found| found.ip().to_canonical() == address)
            });
            checks.push(forward.boxed());
        }
        checks.push(reverse.boxed());

        // Return on the first match, so that a hung lookup does not delay the others.
        select_ok(checks).await.is_ok()
    }

    /// Succeeds if the result of a query passes `check`.
    async fn verify<T: Clone>(
        &self,
        query: Query<T>,
        check: impl Fn(&T) -> bool,
    ) -> Result<(), ()> {
        let Query { entry, ended_before } = query;

        // The name may now resolve to a different address, so wait briefly for a fresh result.
        let refreshed = entry.lookups.wait_for(|lookups| lookups.is_fresh(ended_before));
        self.clock.within(FRESH_LOOKUP_TIMEOUT, refreshed).await;

        // A cached result is enough to accept, but rejecting requires a fresh one.
        let lookups = entry
            .lookups
            .wait_for(|lookups| lookups.passes(&check) || lookups.is_fresh(ended_before))
            .await;
        if lookups.passes(&check) { Ok(()) } else { Err(()) }
    }

    /// Gets the cache entry of `key`, and starts a lookup in the background if one is due.
    fn query<T: Clone + Default + Send + 'static>(
        &self,
        cache: &Cache<T>,
        key: &str,
        look_up: impl FnOnce() -> BoxFuture<'static, io::Result<T>>,
    ) -> Query<T> {
        let entry = Entry::get_or_insert(cache, key);
        let now = self.clock.now();

        let mut is_due = false;
        let mut ended_before = 0;
        entry.lookups.update(|lookups| {
            is_due = lookups.start_if_due(now);
            ended_before = lookups.ended;
        });

        if is_due {
            tokio::spawn(entry.clone().run_lookup(look_up(), now, self.clock.clone()));
        }
        Query { entry, ended_before }
    }
}

/// Whether `name` matches `pattern`, in which a leading `*.` stands for any number of labels.
fn matches_host(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(suffix) => suffix.starts_with('.') && name.ends_with(suffix),
        None => pattern == name,
    }
}

impl Default for Resolver {
    /// Uses the system resolver and clock.
    fn default() -> Resolver {
        Resolver::new(Arc::new(SystemNameResolver::default()), Arc::new(RealClock::new()))
    }
}

impl<T> Lookups<T> {
    /// Whether the result is fresh enough for the caller to stop waiting. This is the case if no
    /// lookup is running, or if the number of finished lookups has grown past `ended_before`.
    fn is_fresh(&self, ended_before: u64) -> bool {
        self.running == 0 || self.ended > ended_before
    }

    /// Whether the name still exists, and its cached result passes `check`.
    fn passes(&self, check: &impl Fn(&T) -> bool) -> bool {
        !self.is_deleted && self.cached.as_ref().is_some_and(|cached| check(&cached.value))
    }

    /// Returns whether a new lookup is due, and if so counts it as running.
    fn start_if_due(&mut self, now: MonotonicTime) -> bool {
        // Back off exponentially while earlier lookups still hang.
        let pause = match self.running {
            0 => PAUSE,
            running => HUNG_LOOKUP_DELAY * 2_u32.saturating_pow(running - 1),
        };
        let is_due = self.last_started_at.is_none_or(|started_at| now - started_at >= pause);
        if is_due {
            self.last_started_at = Some(now);
            self.running += 1;
        }
        is_due
    }

    /// Records the result of a lookup.
    fn finish(&mut self, result: io::Result<T>, started_at: MonotonicTime) {
        self.running -= 1;
        self.ended += 1;

        // Ignore the result if a lookup that started later has already succeeded.
        if self.cached.as_ref().is_some_and(|cached| cached.started_at > started_at) {
            return;
        }

        match result {
            Ok(value) => {
                self.cached = Some(Cached { value, started_at });
                self.is_deleted = false;
            }
            Err(error) => {
                self.is_deleted |= error.kind() == io::ErrorKind::NotFound;
                self.error = error.to_string();
            }
        }
    }
}

impl<T: Clone + Default> Entry<T> {
    /// Returns the entry of `key`. To add one to a full cache, evicts the entry with the oldest
    /// lookup.
    fn get_or_insert(cache: &Cache<T>, key: &str) -> Arc<Entry<T>> {
        let mut entries = cache.lock();
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(key) {
            let oldest = entries.values().min_by_key(|entry| entry.lookups.get().last_started_at);
            let oldest_key = oldest.expect("full cache should have an entry").key.clone();
            entries.remove(&oldest_key);
        }

        let entry = entries.entry(key.to_string()).or_insert_with(|| {
            let logged = RateLimiter::every(LOG_INTERVAL);
            Arc::new(Entry { key: key.to_string(), lookups: Signal::default(), logged })
        });
        entry.clone()
    }

    /// Waits for a lookup, warns if it failed or was slow, and publishes its result.
    async fn run_lookup(
        self: Arc<Self>,
        lookup: BoxFuture<'static, io::Result<T>>,
        started_at: MonotonicTime,
        clock: Arc<dyn Clock>,
    ) {
        let result = lookup.await;
        let now = clock.now();
        let took = now - started_at;

        // A cached result hides a failure from the callers, so it is logged here.
        let host = &self.key;
        let is_cached = self.lookups.get().cached.is_some();
        if let Err(error) = &result
            && is_cached
            && self.logged.allows(now).is_some()
        {
            tracing::warn!(host, %error, "DNS lookup failed; using the last result");
        } else if took > PAUSE && self.logged.allows(now).is_some() {
            let advice = "check that each name server in /etc/resolv.conf responds";
            tracing::warn!(host, ?took, advice, "slow DNS lookup");
        }

        self.lookups.update(|lookups| lookups.finish(result, started_at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;
    use tokio::sync::oneshot;

    /// Lookups that the test completes manually. Every address has two names.
    #[derive(Default)]
    struct Scripted(Mutex<Vec<oneshot::Sender<Vec<SocketAddr>>>>);

    impl NameResolver for Scripted {
        fn addresses(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
            let (sender, found) = oneshot::channel();
            self.0.lock().push(sender);
            let outcome = |found: Result<Vec<SocketAddr>, _>| match found {
                Ok(found) if found.is_empty() => Err(io::ErrorKind::NotFound.into()),
                found => found.map_err(|_| io::Error::other("no such host")),
            };
            found.map(outcome).boxed()
        }

        fn hosts(&self, _: IpAddr) -> BoxFuture<'static, io::Result<Vec<String>>> {
            async { Ok(vec!["a.service".to_string(), "a.pods".to_string()]) }.boxed()
        }
    }

    enum Outcome {
        /// The name resolves to 10.0.0.x.
        Found(u8),
        NoSuchName,
        Failed,
    }

    impl Scripted {
        fn running(&self) -> usize {
            self.0.lock().len()
        }

        /// Completes the newest lookup.
        async fn complete(&self, outcome: Outcome) {
            let sender = self.0.lock().pop().unwrap();
            match outcome {
                Outcome::Found(last) => sender.send(address(last)).unwrap(),
                Outcome::NoSuchName => sender.send(Vec::new()).unwrap(),
                Outcome::Failed => drop(sender),
            }
            crate::yield_now().await;
        }
    }

    fn address(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([10, 0, 0, last], 0))]
    }

    fn scripted() -> (Resolver, Arc<Scripted>, ManualClock) {
        let names = Arc::<Scripted>::default();
        let clock = ManualClock::new();
        (Resolver::new(names.clone(), Arc::new(clock.clone())), names, clock)
    }

    #[tokio::test]
    async fn lookup_survives_cancellation_and_cache_survives_failures() {
        let (resolver, names, clock) = scripted();
        let poll_once = || resolver.addresses("a").now_or_never();

        // Two callers cancel, and share one lookup that keeps running.
        assert_eq!((poll_once(), poll_once(), names.running()), (None, None, 1));
        names.complete(Outcome::Failed).await;
        assert_eq!(poll_once().unwrap().unwrap_err().to_string(), "lookup a: no such host");

        // Each poll returns the last successful result, and starts the next lookup.
        for (cached, outcome) in
            [(None, Outcome::Found(1)), (Some(1), Outcome::Failed), (Some(1), Outcome::Found(2))]
        {
            clock.advance(PAUSE);
            assert_eq!(poll_once(), cached.map(|last| Ok(address(last))));
            names.complete(outcome).await;
        }
        assert_eq!(poll_once(), Some(Ok(address(2))));
    }

    #[tokio::test]
    async fn hung_lookups_back_off_and_newest_result_wins() {
        let (resolver, names, clock) = scripted();
        // Ask once per second for an hour. The delay doubles from 5 seconds, which gives 10
        // lookups.
        for _ in 0..3600 {
            assert_eq!(resolver.addresses("a").now_or_never(), None);
            clock.advance(PAUSE);
        }

        assert_eq!(names.running(), 10);

        // `complete` finishes the newest lookup first. The older one must not overwrite its result.
        names.complete(Outcome::Found(2)).await;
        names.complete(Outcome::Found(1)).await;
        assert_eq!(resolver.addresses("a").await, Ok(address(2)));
    }

    #[tokio::test]
    async fn address_check_rejects_moved_or_deleted_names_but_tolerates_lookup_failure() {
        let (resolver, names, clock) = scripted();
        let hosts = ["b".to_string()];

        // Each step is the outcome of a fresh lookup, and whether "b" then belongs to 10.0.0.1. A
        // failed lookup leaves the previous answer in place.
        for (outcome, resolves_to_first_address) in [
            (Outcome::Found(1), true),
            (Outcome::Failed, true),
            (Outcome::Found(2), false),
            (Outcome::Found(1), true),
            (Outcome::NoSuchName, false),
            (Outcome::Failed, false),
        ] {
            clock.advance(PAUSE);
            let check = resolver.any_resolves_to(&hosts, address(1)[0].ip());
            let (result, ()) = futures::future::join(check, names.complete(outcome)).await;
            assert_eq!(result, resolves_to_first_address);
        }

        assert_eq!(resolver.addresses("b").await, Ok(address(1)), "dialing uses the last address");
    }

    #[tokio::test]
    async fn address_check_accepts_forward_or_reverse_match() {
        let (resolver, names, _clock) = scripted();
        let belongs = async |host: &str, last| {
            resolver.any_resolves_to(&[host.to_string()], address(last)[0].ip()).await
        };
        assert_eq!(resolver.addresses("b").now_or_never(), None);

        names.complete(Outcome::Found(2)).await;
        // "b" matches by the forward lookup, and the other names by the reverse lookup.
        assert!(belongs("b", 2).await && !belongs("b", 3).await);
        assert!(belongs("*.pods", 3).await && !belongs("*.other", 3).await);
        assert!(belongs("a.pods", 3).await, "although the lookup of that name hangs");
    }
}
