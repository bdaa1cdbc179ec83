//! The metrics of one member, from `/metrics` on its client port.

use detcd_client::Connector;
use std::error::Error;

pub(crate) struct Metrics {
    text: String,
    /// The member's clock, in whole seconds as HTTP writes it.
    pub(crate) date: Option<String>,
}

impl Metrics {
    #[cfg(test)]
    pub(crate) fn parse(text: &str) -> Metrics {
        Metrics { text: text.to_string(), date: None }
    }

    pub(crate) async fn read(
        connector: &Connector,
    ) -> Result<Metrics, Box<dyn Error + Send + Sync>> {
        let response = connector.get("/metrics", usize::MAX).await?;
        let date = response.headers().get("date").and_then(|date| date.to_str().ok());
        let date = date.map(str::to_string);
        Ok(Metrics { text: String::from_utf8_lossy(response.body()).into_owned(), date })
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

    /// The value of a metric, or the sum if it has several.
    pub(crate) fn value(&self, name: &str) -> Option<f64> {
        self.values(name).map(|(_, value)| value).reduce(|sum, value| sum + value)
    }

    /// Whether the member has applied an alarm of this kind, such as `CORRUPT`.
    pub(crate) fn has_alarm(&self, kind: &str) -> bool {
        let label = format!("alarm_type=\"{kind}\"");
        let mut alarms = self.values("etcd_debugging_server_alarms");
        alarms.any(|(labels, value)| labels.contains(&label) && value > 0.0)
    }

    /// The values of a metric by its label `client`, of the series whose labels contain `with`.
    pub(crate) fn by_client<'a>(
        &'a self,
        name: &'a str,
        with: &'a str,
    ) -> impl Iterator<Item = (&'a str, f64)> {
        self.values(name).filter(move |(labels, _)| labels.contains(with)).filter_map(
            |(labels, value)| Some((labels.split_once("client=\"")?.1.split('"').next()?, value)),
        )
    }

    /// The clients that were refused or evicted in the last minute, each with that word.
    pub(crate) fn limited_clients(&self) -> impl Iterator<Item = (&str, &'static str)> {
        let actions = [("action=\"refused\"", "refused"), ("action=\"evicted\"", "evicted")];
        actions.into_iter().flat_map(|(label, action)| {
            self.by_client("detcd_client_limited", label).map(move |(client, _)| (client, action))
        })
    }

    /// The lowest value of a metric that has several.
    pub(crate) fn lowest(&self, name: &str) -> Option<f64> {
        self.values(name).map(|(_, value)| value).reduce(f64::min)
    }

    pub(crate) fn histogram(&self, name: &str) -> Histogram {
        let buckets = format!("{name}_bucket");
        let mut steps: Vec<(f64, f64)> = Vec::new();
        for (labels, count) in self.values(&buckets) {
            let bound = labels.split("le=\"").nth(1).and_then(|rest| rest.split('"').next());
            let bound = bound.and_then(|bound| bound.parse().ok()).unwrap_or(f64::INFINITY);
            match steps.iter_mut().find(|(known, _)| *known == bound) {
                Some((_, sum)) => *sum += count,
                None => steps.push((bound, count)),
            }
        }
        steps.sort_by(|a, b| a.0.total_cmp(&b.0));
        Histogram(steps)
    }
}

/// For each bound, ascending, the number of measurements up to it. All labels are added up.
#[derive(Clone, Debug, Default)]
pub(crate) struct Histogram(Vec<(f64, f64)>);

impl Histogram {
    /// The measurements after an earlier look.
    pub(crate) fn since(&self, earlier: &Histogram) -> Histogram {
        let before = |at: usize| earlier.0.get(at).map_or(0.0, |(_, count)| *count);
        let steps = self.0.iter().enumerate();
        Histogram(steps.map(|(at, (bound, count))| (*bound, count - before(at))).collect())
    }

    pub(crate) fn count(&self) -> f64 {
        self.0.last().map_or(0.0, |(_, count)| *count)
    }

    /// The bound below which a share of all measurements are.
    pub(crate) fn quantile(&self, share: f64) -> Option<f64> {
        let all = self.count();
        let found = self.0.iter().find(|(_, count)| *count >= all * share);
        found.filter(|_| all > 0.0).map(|(bound, _)| *bound)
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
        assert_eq!((metrics.value("b"), metrics.lowest("c")), (None, Some(3.0)));
        let times = metrics.histogram("h");
        assert_eq!(
            [0.5, 0.99, 1.0].map(|s| times.quantile(s)),
            [0.1, 0.2, f64::INFINITY].map(Some)
        );
        assert_eq!(times.since(&times).quantile(0.5), None);
        assert_eq!(times.since(&Histogram::default()).quantile(0.5), Some(0.1));
    }
}
