//! Parses the Prometheus text format for `detcdctl`, the simulator, the tests and the benchmarks.
//!
//! A missing metric is an error and never 0, which would satisfy most upper bounds. The crate does
//! no I/O, because real and simulated members need different HTTP clients.

/// Why a metric has no value.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Error {
    /// The HTTP status was not 200.
    #[error("/metrics returned HTTP status {0}")]
    Status(u16),
    /// The response was successful, but had no samples.
    #[error("/metrics returned no samples")]
    Empty,
    /// This line is neither a comment nor a sample.
    #[error("/metrics returned a malformed line: {0}")]
    Malformed(String),
    /// The page is valid, but no series matches this selector. A metric with labels usually has no
    /// series until its first update.
    #[error("no series matches {0}")]
    Missing(String),
}

/// The value of one series.
#[derive(Debug)]
pub struct Sample {
    /// The name and labels as they appear on the page: `name` or `name{a="x",b="y"}`.
    pub series: String,
    /// The value.
    pub value: f64,
}

impl Sample {
    /// The name of the series, including a histogram suffix such as `_count`.
    pub fn name(&self) -> &str {
        name_of(&self.series)
    }

    /// The name and value of each label. Escape sequences in values are not supported.
    pub fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        labels_of(&self.series)
    }

    /// The value of the label `name`.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels().find(|(found, _)| *found == name).map(|(_, value)| value)
    }

    fn matches(&self, selector: &str) -> bool {
        self.name() == name_of(selector)
            && labels_of(selector).all(|wanted| self.labels().any(|label| label == wanted))
    }
}

/// The metrics of one scrape.
#[derive(Debug, Default)]
pub struct MetricsPage {
    /// All samples, in page order.
    pub samples: Vec<Sample>,
    /// The name and type of each metric, such as `counter`.
    pub types: Vec<(String, String)>,
}

impl MetricsPage {
    /// Parses the response to `GET /metrics`.
    ///
    /// # Errors
    /// Fails unless the status is 200, every line is valid, and there is at least one sample.
    pub fn parse(status: u16, body: &str) -> Result<MetricsPage, Error> {
        if status != 200 {
            return Err(Error::Status(status));
        }

        let mut page = MetricsPage::default();
        for line in body.lines() {
            page.add_line(line)?;
        }

        if page.samples.is_empty() {
            return Err(Error::Empty);
        }
        Ok(page)
    }

    /// Parses the valid lines of `body` and skips the others, so that diagnostic tools can still
    /// use a page that a proxy has altered. The result may have no samples.
    pub fn parse_lossy(body: &str) -> MetricsPage {
        let mut page = MetricsPage::default();
        for line in body.lines() {
            page.add_line(line).ok();
        }
        page
    }

    /// The series that match `selector`. As in PromQL, `name` selects all series of a metric, and
    /// `name{a="x",b="y"}` those that have at least these labels.
    pub fn select(&self, selector: &str) -> impl Iterator<Item = &Sample> {
        self.samples.iter().filter(move |sample| sample.matches(selector))
    }

    /// The sum of the series that [match](MetricsPage::select) `selector`.
    ///
    /// # Errors
    /// Fails with [`Error::Missing`] if no series matches.
    pub fn value(&self, selector: &str) -> Result<f64, Error> {
        let sum = self.select(selector).map(|sample| sample.value).reduce(|sum, value| sum + value);
        sum.ok_or_else(|| Error::Missing(selector.to_string()))
    }

    /// The total growth since `before` of the series that match `selector`. A new series grows
    /// from 0, and one that was deleted meanwhile, such as a removed peer's, does not count.
    ///
    /// # Errors
    /// Fails with [`Error::Missing`] if no series of this page matches.
    pub fn increase(&self, before: &MetricsPage, selector: &str) -> Result<f64, Error> {
        let still_exists = |old: &&Sample| self.samples.iter().any(|new| new.series == old.series);
        let earlier = before.select(selector);
        let earlier_sum: f64 = earlier.filter(still_exists).map(|sample| sample.value).sum();
        Ok(self.value(selector)? - earlier_sum)
    }

    fn add_line(&mut self, line: &str) -> Result<(), Error> {
        let malformed = || Error::Malformed(line.to_string());
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            let (name, kind) = declaration.split_once(' ').ok_or_else(malformed)?;
            self.types.push((name.to_string(), kind.to_string()));
        } else if !line.starts_with('#') {
            let (series, value) = line.rsplit_once(' ').ok_or_else(malformed)?;
            let value = value.parse().map_err(|_| malformed())?;
            self.samples.push(Sample { series: series.to_string(), value });
        }
        Ok(())
    }
}

fn name_of(series: &str) -> &str {
    series.split_once('{').map_or(series, |(name, _)| name)
}

fn labels_of(series: &str) -> impl Iterator<Item = (&str, &str)> {
    let list = series.split_once('{').map_or("", |(_, list)| list.trim_end_matches("\"}"));
    list.split_terminator("\",").map(|label| label.split_once("=\"").unwrap_or((label, "")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r#"# HELP calls Completed calls.
# TYPE calls counter
calls{code="OK",method="Put"} 3
calls{code="OK",method="a, b"} 4.5
calls{code="Canceled",method=""} 1e+01
calls_pending 0
"#;

    #[test]
    fn selector_sums_the_series_with_its_name_and_labels() {
        let page = MetricsPage::parse(200, PAGE).unwrap();

        assert_eq!(page.types, [("calls".to_string(), "counter".to_string())]);
        assert_eq!(page.value("calls"), Ok(17.5));
        assert_eq!(page.value("calls_pending"), Ok(0.0));
        assert_eq!(page.value(r#"calls{code="OK"}"#), Ok(7.5));
        assert_eq!(page.value(r#"calls{method="a, b",code="OK"}"#), Ok(4.5));
        assert_eq!(page.value(r#"calls{method=""}"#), Ok(10.0));
    }

    #[test]
    fn increase_counts_new_series_but_not_deleted_ones() {
        let before = MetricsPage::parse(200, "sent{to=\"a\"} 10\nsent{to=\"b\"} 500").unwrap();
        let after = MetricsPage::parse(200, "sent{to=\"a\"} 13\nsent{to=\"c\"} 4").unwrap();

        assert_eq!(after.increase(&before, "sent"), Ok(7.0));
    }

    #[test]
    fn missing_series_is_an_error() {
        let page = MetricsPage::parse(200, PAGE).unwrap();

        for selector in ["call", "pending", r#"calls{code="O"}"#, "calls{code=OK}"] {
            assert_eq!(page.value(selector), Err(Error::Missing(selector.to_string())));
        }
    }

    #[test]
    fn lossy_parsing_skips_malformed_lines() {
        let page = MetricsPage::parse_lossy("a 1\n\nnot found\n# TYPE\na{x=\"1\"} 2\na{x=\"2");

        assert_eq!(page.value("a"), Ok(3.0));
    }

    #[test]
    fn label_is_found_by_its_whole_name() {
        let page = MetricsPage::parse_lossy(r#"a{file="x",le="0.5"} 1"#);

        assert_eq!(page.samples[0].label("le"), Some("0.5"));
        assert_eq!(page.samples[0].label("e"), None);
    }

    #[test]
    fn failed_scrape_is_an_error() {
        let error = |status, body| MetricsPage::parse(status, body).unwrap_err();

        assert_eq!(error(503, PAGE), Error::Status(503));
        assert_eq!(error(200, ""), Error::Empty);
        assert_eq!(error(200, "a 1\nnot found"), Error::Malformed("not found".to_string()));
    }
}
