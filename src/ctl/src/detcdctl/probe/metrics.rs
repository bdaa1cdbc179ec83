//! The metrics of one member, from `/metrics` on its client port.

use detcd_client::{Client, Connector};

/// The metrics that have a `client` label.
const PER_CLIENT: [&str; 3] =
    ["detcd_client_bytes{", "detcd_client_requests{", "detcd_client_limited{"];
/// The read limit for `/metrics/clients`. Real responses are much shorter.
const NAMED_BYTES_MAX: usize = 1 << 16;

/// Metrics in the Prometheus text format.
pub(crate) struct Metrics {
    text: String,
    /// The response's `Date` header, which gives the member's time to the second.
    pub(crate) date: Option<String>,
}

impl Metrics {
    pub(crate) fn parse(text: &str) -> Metrics {
        Metrics { text: text.to_string(), date: None }
    }

    pub(crate) async fn read(connector: &Connector) -> anyhow::Result<Metrics> {
        let response =
            connector.get("/metrics", usize::MAX).await.map_err(anyhow::Error::from_boxed)?;
        let date = response.headers().get("date").and_then(|date| date.to_str().ok());
        let date = date.map(str::to_string);
        Ok(Metrics { date, ..Metrics::parse(&String::from_utf8_lossy(response.body())) })
    }

    /// Replaces the opaque client labels with names, if the member reveals them to `client`.
    pub(crate) async fn name_clients(&mut self, client: &Client) {
        let is_per_client = |line: &str| PER_CLIENT.iter().any(|name| line.starts_with(name));
        if !self.text.lines().any(|line| is_per_client(line) && line.contains(":#")) {
            return;
        }

        let request = client.request(());
        let token = request.metadata().get("token").and_then(|token| token.to_str().ok());
        let response =
            client.connector().get_with_token("/metrics/clients", token, NAMED_BYTES_MAX);
        if let Ok(response) = response.await
            && response.status().is_success()
        {
            let named = String::from_utf8_lossy(response.body());
            let others = self.text.lines().filter(|line| !is_per_client(line));
            self.text = Vec::from_iter(others.chain(named.lines())).join("\n");
        }
    }

    /// All values of a metric, each with its labels.
    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
        self.text.lines().filter_map(move |line| {
            let rest = line.strip_prefix(name)?;
            let (labels, value) = match rest.strip_prefix('{') {
                Some(rest) => rest.rsplit_once("} ")?,
                None => ("", rest.strip_prefix(' ')?),
            };
            Some((labels, value.parse().ok()?))
        })
    }

    /// A metric's value, summed over all its series.
    pub(crate) fn value(&self, name: &str) -> Option<f64> {
        self.values(name).map(|(_, value)| value).reduce(|sum, value| sum + value)
    }

    /// Whether the member with this ID responded to this member's last request at its peer URLs.
    pub(crate) fn reaches_peer(&self, id: u64) -> bool {
        let label = format!("Remote=\"{id:x}\"");
        let mut peers = self.values("etcd_network_active_peers");
        peers.any(|(labels, value)| labels.contains(&label) && value > 0.0)
    }

    /// Like `value`, with 0 for a metric that the member does not have.
    pub(crate) fn value_or_zero(&self, name: &str) -> f64 {
        self.value(name).unwrap_or(0.0)
    }

    /// Whether the member has applied an alarm of this kind, such as `CORRUPT`.
    pub(crate) fn has_alarm(&self, kind: &str) -> bool {
        let label = format!("alarm_type=\"{kind}\"");
        let mut alarms = self.values("etcd_debugging_server_alarms");
        alarms.any(|(labels, value)| labels.contains(&label) && value > 0.0)
    }

    /// The `client` label and value of each series of metric `name` whose labels contain `with`.
    pub(crate) fn by_client<'a>(
        &'a self,
        name: &'a str,
        with: &'a str,
    ) -> impl Iterator<Item = (&'a str, f64)> {
        self.values(name)
            .filter(move |(labels, _)| labels.contains(with))
            .filter_map(|(labels, value)| Some((label(labels, "client")?, value)))
    }

    /// The clients that were rejected or evicted in the last minute, each with the action taken.
    pub(crate) fn limited_clients(&self) -> impl Iterator<Item = (&str, &'static str)> {
        let actions = [("action=\"rejected\"", "rejected"), ("action=\"evicted\"", "evicted")];
        actions.into_iter().flat_map(|(label, action)| {
            self.by_client("detcd_client_limited", label).map(move |(client, _)| (client, action))
        })
    }

    /// The `file` label and value of each series of metric `name`.
    pub(crate) fn by_file<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
        self.values(name).filter_map(|(labels, value)| Some((label(labels, "file")?, value)))
    }

    /// A histogram, with the buckets of all its series added up.
    pub(crate) fn histogram(&self, name: &str) -> Histogram {
        let mut buckets: Vec<Bucket> = Vec::new();
        for (labels, count) in self.values(&format!("{name}_bucket")) {
            let bound = label(labels, "le").and_then(|bound| bound.parse().ok());
            let upper_bound = bound.unwrap_or(f64::INFINITY);
            match buckets.iter_mut().find(|bucket| bucket.upper_bound == upper_bound) {
                Some(bucket) => bucket.count += count,
                None => buckets.push(Bucket { upper_bound, count }),
            }
        }

        buckets.sort_by(|left, right| left.upper_bound.total_cmp(&right.upper_bound));
        Histogram { buckets }
    }
}

/// The value of one label in a list such as `action="rejected",client="user:ann"`.
fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = labels.split_once(&format!("{name}=\""))?;
    rest.split('"').next()
}

/// A cumulative histogram. Its buckets are in ascending order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Histogram {
    buckets: Vec<Bucket>,
}

#[derive(Clone, Debug)]
struct Bucket {
    upper_bound: f64,
    /// The number of measurements up to the bound, including those in lower buckets.
    count: f64,
}

impl Histogram {
    /// The measurements that were added since an earlier sample of the same histogram.
    pub(crate) fn since(&self, earlier: &Histogram) -> Histogram {
        let mut buckets = self.buckets.clone();
        for (bucket, before) in buckets.iter_mut().zip(&earlier.buckets) {
            bucket.count -= before.count;
        }
        Histogram { buckets }
    }

    pub(crate) fn count(&self) -> f64 {
        self.buckets.last().map_or(0.0, |bucket| bucket.count)
    }

    /// The `share` quantile (0 to 1), rounded up to a bucket bound. `None` if the histogram is
    /// empty.
    pub(crate) fn quantile(&self, share: f64) -> Option<f64> {
        let total = self.count();
        if total <= 0.0 {
            return None;
        }
        let bucket = self.buckets.iter().find(|bucket| bucket.count >= total * share)?;
        Some(bucket.upper_bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_found_by_name_and_label() {
        let text = "# HELP a b\na 2\na_b 7\nc{x=\"1\"} 3\nc{x=\"2\"} 4.5\n\
                    h_bucket{le=\"0.1\"} 90\nh_bucket{le=\"0.2\"} 99\nh_bucket{le=\"+Inf\"} 100\n";
        let metrics = Metrics::parse(text);
        assert_eq!((metrics.value("a"), metrics.value("c")), (Some(2.0), Some(7.5)));
        assert_eq!(metrics.value("b"), None);
        let times = metrics.histogram("h");
        assert_eq!(
            [0.5, 0.99, 1.0].map(|s| times.quantile(s)),
            [0.1, 0.2, f64::INFINITY].map(Some)
        );
        assert_eq!(times.since(&times).quantile(0.5), None);
        assert_eq!(times.since(&Histogram::default()).quantile(0.5), Some(0.1));
    }
}
