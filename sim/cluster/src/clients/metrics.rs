//! Scrapes the metrics of an idle member before and after four requests.

use crate::caller::Caller;
use crate::clients::scraper::{self, PAGE_TIMEOUT};
use crate::network::addresses::client_address;
use crate::network::http;
use detcd_metrics_page::MetricsPage;
use sim_check::history::requests;
use sim_check::observation::Observation;
use sim_machine::timer;

/// Why a member's metrics are missing.
#[derive(Debug, thiserror::Error)]
enum ScrapeError {
    #[error("no response")]
    NoResponse,
    #[error(transparent)]
    Page(#[from] detcd_metrics_page::Error),
}

/// Has the oracle check the metrics of a random member of an idle cluster, and one status page.
pub async fn check(mut caller: Caller) {
    let member = caller.random_member();
    let event_log = caller.event_log().clone();
    let since = event_log.now();
    if !event_log.condition().is_fault_free(member) {
        return;
    }

    let report_missing = |error: ScrapeError| {
        event_log.observe(Observation::IdleMetrics {
            member,
            since,
            page: Err(&error.to_string()),
        });
    };
    let Ok(before) = &scrape(member).await.map_err(report_missing) else { return };
    event_log.observe(Observation::IdleMetrics { member, since, page: Ok(before) });

    // If one of these fails, the expected growth is unknown. The model checks the failure itself.
    let outcomes = [
        caller.put(member, "counted").await,
        caller.call(member, requests::get("counted")).await,
        caller.put(member, "counted").await,
        caller.call(member, requests::delete("counted")).await,
    ];
    if outcomes.iter().any(Result::is_err) {
        return;
    }

    let Ok(after) = &scrape(member).await.map_err(report_missing) else { return };
    event_log.observe(Observation::MetricsGrew { member, since, before, after });
    scraper::read(&caller.cluster, member, &mut caller.rng, /* must_be_healthy */ true).await;
}

/// Fetches and parses the member's `/metrics` page.
async fn scrape(member: usize) -> Result<MetricsPage, ScrapeError> {
    let wire = http::http1(client_address(member));
    let page = timer::timeout(PAGE_TIMEOUT, http::get(&wire, "/metrics")).await;
    let Ok(Ok(page)) = page else { return Err(ScrapeError::NoResponse) };

    Ok(MetricsPage::parse(page.status().as_u16(), &String::from_utf8_lossy(page.body()))?)
}
