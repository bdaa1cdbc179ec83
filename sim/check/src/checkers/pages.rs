//! Checks the HTTP responses of the status pages and of the gateway.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::{Guarantee, Violation};
use crate::observation::Observation;
use crate::observation::samples::StatusPage;

#[derive(Default)]
pub(super) struct Pages;

impl Checker for Pages {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::StatusPage(page) => check_status_page(&page, run),
            Observation::MalformedRequest { member, request, expected, status } => {
                // The gateway is on by default. A plan has this flag only to turn it off.
                let has_gateway = !run.view.plan.options.flags.contains_key("enable-grpc-gateway");
                // A member that is overloaded or starting may reject any request with 429 or 503.
                if has_gateway && ![expected, 429, 503].contains(&status) {
                    let text = format!("m{member} responds with {status} to {request}");
                    return run.fail(Guarantee::Observable, text);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

fn check_status_page(page: &StatusPage<'_>, run: &mut Run<'_>) -> Checked {
    let StatusPage { path, address, called_at, status, body, .. } = *page;
    let member = &run.view.members[page.member];
    // This holds only if the member has had no leader for the whole request.
    let is_leaderless = member.up && member.leader.is_none() && member.role_since < called_at;
    let needs_leader = path == "/health" || path.starts_with("/readyz");
    let is_malformed = page.healthy_text.starts_with('"')
        && serde_json::from_str::<serde_json::Value>(body).is_err();

    // The first matching arm decides. A page that is missing or unhealthy is acceptable unless
    // `must_be_healthy` is set, but a false or malformed 200 never is.
    let problem = match status {
        Some(200) if is_leaderless && needs_leader => "reports healthy without a leader",
        Some(200) if is_malformed => "is not valid JSON",
        Some(200) if body.contains(page.healthy_text) => {
            run.coverage.reach("HTTP status page served");
            return Ok(());
        }
        _ if page.must_be_healthy => "does not report healthy",
        None | Some(200 | 503) => return Ok(()),
        Some(_) => "has an unknown status",
    };

    let excerpt: String = body.chars().take(300).collect();
    let text = format!("{path} at {address} {problem}: {status:?} {excerpt}");
    Err(Violation::new(Guarantee::Observable, Some(called_at), text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use sim_machine::time::SECOND;

    #[test]
    fn health_page_must_be_valid_and_true() {
        let mut cluster = Fixture::healthy();
        cluster.start(2, 9);
        cluster.wait(SECOND);
        let healthy = StatusPage {
            member: 1,
            address: ([10, 0, 0, 2], 2379).into(),
            path: "/health",
            called_at: cluster.now(),
            status: Some(200),
            body: r#"{"health":"true"}"#,
            healthy_text: r#""health":"true""#,
            must_be_healthy: false,
        };

        cluster.accepts(Observation::StatusPage(healthy));
        cluster.accepts(Observation::StatusPage(StatusPage { status: None, ..healthy }));
        for wrong in [
            StatusPage { member: 2, ..healthy },
            StatusPage { body: r#""health":"true""#, ..healthy },
            StatusPage { status: Some(500), ..healthy },
            StatusPage { status: Some(503), must_be_healthy: true, ..healthy },
        ] {
            cluster.rejects(Guarantee::Observable, Observation::StatusPage(wrong));
        }
    }

    #[test]
    fn malformed_request_must_be_rejected() {
        let mut cluster = Fixture::healthy();
        let answered = |status| Observation::MalformedRequest {
            member: 0,
            request: "GET /none",
            expected: 404,
            status,
        };

        cluster.accepts(answered(404));
        cluster.accepts(answered(503));
        cluster.rejects(Guarantee::Observable, answered(200));
    }
}
