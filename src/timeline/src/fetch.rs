//! Fetches the recordings of a cluster from the client ports of its members.
//!
//! Fetching requires neither quorum nor authentication. The requests go through [`Network`], so the
//! simulator scores the diagnosis on exactly what `detcdctl` gets.

use crate::recording::{Incarnation, Observations, Recording, SkipReason, Unreached, WallMicros};
use crate::timeline::pluralize;
use detcd_env::flight::line::{ListedMember, id_of};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all, select_all};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// Clock skew below this threshold is not corrected.
const CLOCK_TOLERANCE_US: u64 = 250_000;
/// A recording is considered to cover the requested window if it starts at most this long after the
/// window does.
const WINDOW_SLACK_US: u64 = 2_000_000;
/// Maximum number of addresses to query, regardless of the member lists.
const ADDRESSES_MAX: usize = 256;
/// Maximum number of bytes to read from one member's files.
const FILE_BYTES_MAX: usize = 128 << 20;

/// The transport used to reach members.
pub trait Network: Sync {
    /// Sends a GET request and returns the body. Implementations must enforce a timeout and size
    /// limit.
    fn get<'a>(
        &'a self,
        address: &'a str,
        path: &'a str,
    ) -> BoxFuture<'a, Result<String, FetchError>>;

    /// The local wall clock.
    fn now(&self) -> WallMicros;
}

/// The reason a recording could not be fetched in full.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The connection was refused.
    #[error("connection refused")]
    Refused,
    /// The request timed out.
    #[error("request timed out")]
    Timeout,
    /// The server has no such page.
    #[error("recording not available (etcd, not a client port, or flight recorder disabled)")]
    NotServed,
    /// The member is not in the same cluster as the first listed endpoint that responded.
    #[error("it belongs to another cluster")]
    OtherCluster,
    /// The member's files exceed the read limit.
    #[error("the window is too long")]
    TooLong,
    /// Any other failure, as text.
    #[error("{0}")]
    Other(String),
}

/// Which parts of a member's recording to fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Only the last few minutes, from memory. Takes one request per member.
    Memory,
    /// Also read the recording files if the window starts before the in-memory history.
    Files,
}

/// The result of [`fetch`].
#[derive(Clone, Debug, Default)]
pub struct Fetched {
    /// The fetched recordings, which may be empty.
    pub observations: Observations,
    /// The responding address of each member, keyed by name.
    pub addresses: BTreeMap<String, String>,
    /// The error for each address from which no recording could be fetched.
    pub failures: BTreeMap<String, FetchError>,
    /// Notes about incomplete recordings and corrected timestamps.
    pub notes: Vec<String>,
}

/// One member's response.
struct Response {
    address: String,
    recording: Recording,
    /// Lower bound on how far the member's clock is ahead of the local clock.
    ahead_us: i64,
    /// Request duration, which bounds the error in `ahead_us`.
    took_us: u64,
    /// The number of lines that could not be read.
    unread_count: u64,
}

/// Fetches the last `window` from `endpoints`, and from the other members that they list.
pub fn fetch<'a>(
    network: &'a dyn Network,
    endpoints: &'a [String],
    window: Duration,
    depth: Depth,
) -> BoxFuture<'a, Fetched> {
    Box::pin(async move {
        let mut fetched = Fetched::default();
        let mut responses = fetch_from_all(network, endpoints, window, &mut fetched.failures).await;

        let window_us = u64::try_from(window.as_micros()).unwrap_or(u64::MAX);
        if depth == Depth::Files {
            let reads =
                responses.iter_mut().map(|response| add_files(network, response, window_us));
            fetched.notes.extend(join_all(reads).await.into_iter().flatten());
        }
        fetched.notes.extend(align_clocks(&mut responses));

        for Response { address, recording, unread_count, .. } in responses {
            if unread_count > 0 {
                let lines = pluralize(unread_count, "unreadable line");
                fetched.notes.push(format!("skipped {lines} of {}", printable_name(&recording)));
            }
            fetched.addresses.insert(recording.writer.name.clone(), address);
            fetched.observations.add(recording);
        }
        fetched.observations.unreached = unreached(&fetched);

        let end = fetched.observations.end();
        fetched.observations.retain_window(end.saturating_sub(window_us)..=end);
        fetched
    })
}

/// Queries each address as soon as it is discovered, so a hung member does not delay the rest.
async fn fetch_from_all(
    network: &dyn Network,
    endpoints: &[String],
    window: Duration,
    failures: &mut BTreeMap<String, FetchError>,
) -> Vec<Response> {
    let mut responses: Vec<Response> = Vec::new();
    let mut queried: Vec<String> = Vec::new();
    let mut requests = Vec::new();
    loop {
        let missing = missing_members(&responses).flat_map(|member| &member.client_urls);
        for address in endpoints.iter().chain(missing) {
            if queried.len() < ADDRESSES_MAX
                && !queried.iter().any(|known| is_same_port(known, address))
            {
                let address = address.clone();
                queried.push(address.clone());
                requests.push(
                    async move { (fetch_from_member(network, &address, window).await, address) }
                        .boxed(),
                );
            }
        }
        if requests.is_empty() {
            break;
        }

        let ((result, address), _, rest) = select_all(requests).await;
        requests = rest;
        match result {
            Ok(response) => responses.push(response),
            Err(error) => {
                failures.insert(address, error);
            }
        }

        // Select the cluster by endpoint order, not response order.
        responses
            .sort_by_key(|response| queried.iter().position(|known| *known == response.address));
    }

    let mut accepted = Vec::new();
    for response in responses {
        let address = response.address.clone();
        if let Err(error) = accept(&mut accepted, response) {
            failures.insert(address, error);
        }
    }
    accepted
}

/// Returns the members that appear in a fetched member list but have not responded. Only the first
/// cluster in `responses` is considered.
fn missing_members(responses: &[Response]) -> impl Iterator<Item = &ListedMember> {
    let own = responses.iter().filter(|response| !is_of_other_cluster(response, responses));
    let lists = own.clone().filter_map(|response| response.recording.membership.as_ref());
    lists
        .flat_map(|list| &list.members)
        .filter(move |member| !own.clone().any(|response| response.recording.is_of(member)))
}

/// Whether the cluster ID of `response` differs from the first known cluster ID in `responses`.
fn is_of_other_cluster(response: &Response, responses: &[Response]) -> bool {
    let first = responses.iter().find_map(cluster_id);
    first.zip(cluster_id(response)).is_some_and(|(first, own)| first != own)
}

/// `None` if the member does not know its cluster yet.
fn cluster_id(response: &Response) -> Option<u64> {
    response.recording.membership.as_ref().map(|list| id_of(&list.cluster)).filter(|id| *id != 0)
}

/// Keeps a response, unless its member has responded at another address already.
fn accept(responses: &mut Vec<Response>, new: Response) -> Result<(), FetchError> {
    if is_of_other_cluster(&new, responses) {
        return Err(FetchError::OtherCluster);
    }

    if !responses.iter().any(|known| known.recording.has_same_writer(&new.recording)) {
        responses.push(new);
    }
    Ok(())
}

/// Whether two endpoints or URLs refer to the same host and port. The scheme is ignored, because it
/// may be missing or wrong.
pub fn is_same_port(one: &str, other: &str) -> bool {
    without_scheme(one) == without_scheme(other)
}

fn without_scheme(url: &str) -> &str {
    url.trim_end_matches('/').rsplit("://").next().unwrap_or_default()
}

/// Fetches a member's in-memory recording.
async fn fetch_from_member(
    network: &dyn Network,
    address: &str,
    window: Duration,
) -> Result<Response, FetchError> {
    let path = format!("/flight?seconds={}", window.as_secs().saturating_add(1));
    let sent_at = network.now();
    let text = network.get(address, &path).await?;
    let received_at = network.now();

    let mut unread_count = 0;
    let recording = parse(address, &text, &mut unread_count)?.ok_or(FetchError::NotServed)?;
    let ahead_us = last_line(&recording) as i64 - received_at as i64;
    let took_us = received_at.saturating_sub(sent_at);
    Ok(Response { address: address.to_string(), recording, ahead_us, took_us, unread_count })
}

/// Parses a fetched recording, and counts the lines that it skips. Returns `None` if its first line
/// is incomplete.
fn parse(
    address: &str,
    text: &str,
    unread_count: &mut u64,
) -> Result<Option<Recording>, FetchError> {
    let mut parsed = Observations::default();
    let skipped = parsed
        .add_text(Path::new(address), text.as_bytes())
        .map_err(|error| FetchError::Other(error.to_string()))?;

    *unread_count += match skipped {
        Some(SkipReason::Lines(unread)) => unread.count,
        Some(
            SkipReason::Torn
            | SkipReason::NotSelected
            | SkipReason::NoRecording
            | SkipReason::Unreadable(_)
            | SkipReason::NotALog
            | SkipReason::NoMemberId,
        ) => text.lines().count() as u64,
        None => 0,
    };
    Ok(parsed.recordings.pop())
}

/// Recordings are untrusted, so control characters are replaced to protect the terminal.
fn printable_name(recording: &Recording) -> String {
    recording.writer.name.replace(char::is_control, "?")
}

fn last_line(recording: &Recording) -> WallMicros {
    recording.incarnations.last().map_or(0, Incarnation::to)
}

/// Completes a response from the member's files. Returns a note if that fails.
async fn add_files(
    network: &dyn Network,
    response: &mut Response,
    window_us: u64,
) -> Option<String> {
    let Response { address, recording, unread_count, .. } = response;
    let since = last_line(recording).saturating_sub(window_us);
    let error = read_files(network, address, recording, since, unread_count).await.err()?;
    let name = printable_name(recording);
    Some(format!(
        "cannot read the recording files of {name} ({error}), so older events may be missing"
    ))
}

/// Prepends files to `recording`, newest first, until it covers `since`.
async fn read_files(
    network: &dyn Network,
    address: &str,
    recording: &mut Recording,
    since: WallMicros,
    unread_count: &mut u64,
) -> Result<(), FetchError> {
    if covers_since(recording, since) {
        return Ok(());
    }

    let present = last_line(recording);
    let numbers = network.get(address, "/flight/files").await?;
    let mut bytes_left = FILE_BYTES_MAX;
    for number in numbers.lines().rev() {
        let mut text = String::new();
        for piece in 0.. {
            let lines = network.get(address, &format!("/flight/files/{number}/{piece}")).await?;
            if lines.is_empty() {
                break;
            }
            bytes_left = bytes_left.checked_sub(lines.len()).ok_or(FetchError::TooLong)?;
            text += &lines;
        }

        let Some(mut older) = parse(address, &text, unread_count)? else { continue };
        older.append(std::mem::take(recording));
        *recording = older;

        // Drop the lines written to the newest file since the initial request, so that all members'
        // recordings end at about the same time.
        if let Some(last) = recording.incarnations.last_mut() {
            last.lines.retain(|line| line.at <= present);
        }
        if covers_since(recording, since) {
            break;
        }
    }
    Ok(())
}

fn covers_since(recording: &Recording, since: WallMicros) -> bool {
    recording.lines().next().is_some_and(|first| first.at <= since + WINDOW_SLACK_US)
}

/// Aligns all recordings to the member clock closest to the local one. Returns a note for each
/// shifted recording.
fn align_clocks(responses: &mut [Response]) -> Vec<String> {
    let Some(best) = responses.iter().min_by_key(|response| response.ahead_us.abs()) else {
        return Vec::new();
    };
    let best_ahead_us = best.ahead_us;
    let tolerance_us = CLOCK_TOLERANCE_US + best.took_us;

    let mut notes = Vec::new();
    for Response { recording, ahead_us, took_us, .. } in responses {
        let by_us = best_ahead_us - *ahead_us;
        if by_us.unsigned_abs() > tolerance_us + *took_us {
            recording.shift(by_us);
            let name = printable_name(recording);
            let seconds = by_us as f64 / 1e6;
            notes.push(format!(
                "the clock of {name} is skewed; its timestamps were shifted by {seconds:.1} s"
            ));
        }
    }
    notes
}

/// Returns the known members whose recordings could not be fetched.
fn unreached(fetched: &Fetched) -> Vec<Unreached> {
    let Fetched { observations, failures, .. } = fetched;
    let mut unreached = Vec::new();
    for member in observations.members() {
        if observations.recordings.iter().any(|recording| recording.is_of(member)) {
            continue;
        }

        let urls = &member.client_urls;
        let is_refused = !urls.is_empty() && urls.iter().all(|url| has_refused(failures, url));
        unreached.push(Unreached { member: member.id.clone(), is_refused });
    }
    unreached
}

fn has_refused(failures: &BTreeMap<String, FetchError>, url: &str) -> bool {
    failures
        .iter()
        .any(|(address, error)| *error == FetchError::Refused && is_same_port(url, address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::flight::line::{Line, LineKind, Membership, Writer};
    use futures::executor::block_on;
    use std::task::Poll;

    /// A fake network whose members all have the same name. Addresses have the form
    /// `CLUSTER-ID-DELAY`, where `DELAY` is the number of polls before the response. Connections to
    /// any other address are refused.
    struct SameNameMembers;

    impl Network for SameNameMembers {
        fn get<'a>(
            &'a self,
            address: &'a str,
            _path: &'a str,
        ) -> BoxFuture<'a, Result<String, FetchError>> {
            let parts: Vec<_> = address.split('-').collect();
            let [cluster, id, delay] = parts[..] else {
                return Box::pin(async { Err(FetchError::Refused) });
            };
            let writer = Writer { name: "m".into(), ..Writer::default() };
            let list =
                Membership { cluster: cluster.into(), member: id.into(), members: Vec::new() };
            let lines = [LineKind::Segment(writer), LineKind::Members(list)]
                .map(|kind| Line { wall_us: 1, mono_us: 1, kind }.to_text());

            let mut polls_left: u32 = delay.parse().unwrap();
            Box::pin(std::future::poll_fn(move |context| {
                if polls_left == 0 {
                    return Poll::Ready(Ok(lines.concat()));
                }
                polls_left -= 1;
                context.waker().wake_by_ref();
                Poll::Pending
            }))
        }

        fn now(&self) -> WallMicros {
            1
        }
    }

    fn fetch_from(endpoints: [&str; 3]) -> Fetched {
        let endpoints = endpoints.map(String::from);
        block_on(fetch(&SameNameMembers, &endpoints, Duration::from_secs(9), Depth::Memory))
    }

    fn ids(fetched: &Fetched) -> Vec<u64> {
        fetched.observations.recordings.iter().map(|recording| recording.id).collect()
    }

    #[test]
    fn notes_keep_apostrophes_but_not_control_characters_in_names() {
        let response = |name: &str, ahead_us| {
            let writer = Writer { name: name.into(), ..Writer::default() };
            let recording = Recording { writer, ..Recording::default() };
            Response { address: String::new(), recording, ahead_us, took_us: 0, unread_count: 0 }
        };

        let notes = align_clocks(&mut [response("m0", 0), response("ann's\x1b", 5_000_000)]);

        assert_eq!(notes, ["the clock of ann's? is skewed; its timestamps were shifted by -5.0 s"]);
    }

    #[test]
    fn members_with_the_same_name_have_one_recording_each() {
        assert_eq!(ids(&fetch_from(["a-1-0", "a-2-3", "a-1-6"])), [1, 2]);
    }

    #[test]
    fn the_first_endpoint_that_responds_chooses_the_cluster_even_if_it_is_slow() {
        let fetched = fetch_from(["closed", "a-1-9", "b-2-0"]);

        assert_eq!(ids(&fetched), [1]);
        assert_eq!(fetched.failures["b-2-0"], FetchError::OtherCluster);
    }
}
