//! The metrics of one member, from `/metrics` on its client port.

use detcd_client::{Client, Connector};
use detcd_metrics_page::{MetricsPage, Sample};

/// The metrics that have a `client` label.
const PER_CLIENT: [&str; 3] =
    ["detcd_client_bytes", "detcd_client_requests", "detcd_client_limited"];
/// The read limit for `/metrics/clients`. Real responses are much shorter.
const NAMED_BYTES_MAX: usize = 1 << 16;

/// One scrape of a member.
pub(crate) struct Metrics {
    page: MetricsPage,
    /// The response's `Date` header, which gives the member's time to the second.
    pub(crate) date: Option<String>,
}

impl Metrics {
    pub(crate) fn parse(text: &str) -> Metrics {
        Metrics { page: MetricsPage::parse_lossy(text), date: None }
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
        let is_per_client = |sample: &Sample| PER_CLIENT.contains(&sample.name());
        let is_opaque = |sample: &Sample| is_per_client(sample) && sample.series.contains(":#");
        if !self.page.samples.iter().any(is_opaque) {
            return;
        }

        let request = client.request(());
        let token = request.metadata().get("token").and_then(|token| token.to_str().ok());
        let response =
            client.connector().get_with_token("/metrics/clients", token, NAMED_BYTES_MAX);
        if let Ok(response) = response.await
            && response.status().is_success()
        {
            let named = MetricsPage::parse_lossy(&String::from_utf8_lossy(response.body()));
            self.page.samples.retain(|sample| !is_per_client(sample));
            self.page.samples.extend(named.samples);
        }
    }

    /// A metric's value, summed over all its series.
    pub(crate) fn value(&self, name: &str) -> Option<f64> {
        self.page.value(name).ok()
    }

    /// Whether the member with this ID responded to this member's last request at its peer URLs.
    pub(crate) fn reaches_peer(&self, id: u64) -> bool {
        self.value_or_zero(&format!("etcd_network_active_peers{{Remote=\"{id:x}\"}}")) > 0.0
    }

    /// Like `value`, with 0 for a metric that the member does not have.
    pub(crate) fn value_or_zero(&self, name: &str) -> f64 {
        self.value(name).unwrap_or(0.0)
    }

    /// Whether the member has applied an alarm of this kind, such as `CORRUPT`.
    pub(crate) fn has_alarm(&self, kind: &str) -> bool {
        self.value_or_zero(&format!("etcd_debugging_server_alarms{{alarm_type=\"{kind}\"}}")) > 0.0
    }

    /// The `client` label and value of each series that matches `selector`.
    pub(crate) fn by_client(&self, selector: &str) -> impl Iterator<Item = (&str, f64)> {
        self.page
            .select(selector)
            .filter_map(|sample| Some((sample.label("client")?, sample.value)))
    }

    /// The clients that were rejected or evicted in the last minute, each with the action taken.
    pub(crate) fn limited_clients(&self) -> impl Iterator<Item = (&str, &'static str)> {
        let rejected = self.by_client(r#"detcd_client_limited{action="rejected"}"#);
        let evicted = self.by_client(r#"detcd_client_limited{action="evicted"}"#);
        let rejected = rejected.map(|(client, _)| (client, "rejected"));
        rejected.chain(evicted.map(|(client, _)| (client, "evicted")))
    }

    /// The `file` label and value of each series of metric `name`.
    pub(crate) fn by_file(&self, name: &str) -> impl Iterator<Item = (&str, f64)> {
        self.page.select(name).filter_map(|sample| Some((sample.label("file")?, sample.value)))
    }

    /// A histogram, with the buckets of all its series added up.
    pub(crate) fn histogram(&self, name: &str) -> Histogram {
        let mut buckets: Vec<Bucket> = Vec::new();
        for sample in self.page.select(&format!("{name}_bucket")) {
            let bound = sample.label("le").and_then(|bound| bound.parse().ok());
            let upper_bound = bound.unwrap_or(f64::INFINITY);
            let count = sample.value;
            match buckets.iter_mut().find(|bucket| bucket.upper_bound == upper_bound) {
                Some(bucket) => bucket.count += count,
                None => buckets.push(Bucket { upper_bound, count }),
            }
        }

        buckets.sort_by(|left, right| left.upper_bound.total_cmp(&right.upper_bound));
        Histogram { buckets }
    }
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
