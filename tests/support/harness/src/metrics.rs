//! Scrapes the Prometheus metrics of a real process. `url` is `http://HOST:PORT` or `HOST:PORT`.

use crate::http::{Request, Response};
use std::io;
use std::time::Duration;

pub use detcd_metrics_page::{MetricsPage, Sample};

/// Keeps a hung process from blocking the thread forever.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Fetches and parses `/metrics`.
///
/// # Errors
/// Fails if the request fails or the response is not a valid metrics page.
pub fn scrape(url: &str) -> io::Result<MetricsPage> {
    parse(&Request::get(url, "/metrics").send_with_timeout(TIMEOUT)?)
}

/// The async version of [`scrape`].
///
/// # Errors
/// Same as [`scrape`].
pub async fn scrape_async(url: &str) -> io::Result<MetricsPage> {
    parse(&Request::get(url, "/metrics").send_async().await?)
}

/// Scrapes the process, and returns [`MetricsPage::value`] for `selector`.
///
/// # Errors
/// Fails like [`scrape`], or if no series matches.
pub fn value(url: &str, selector: &str) -> io::Result<f64> {
    scrape(url)?.value(selector).map_err(io::Error::other)
}

/// The async version of [`value`].
///
/// # Errors
/// Same as [`value`].
pub async fn value_async(url: &str, selector: &str) -> io::Result<f64> {
    scrape_async(url).await?.value(selector).map_err(io::Error::other)
}

fn parse(response: &Response) -> io::Result<MetricsPage> {
    MetricsPage::parse(response.status, &response.body).map_err(io::Error::other)
}
