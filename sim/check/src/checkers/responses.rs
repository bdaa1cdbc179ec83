//! Compares only the responses with the reference model, which is possible for any client.

use crate::api;
use crate::checker::{Checked, Checker, Run};
use crate::history::History;
use crate::observation::Observation;

#[derive(Default)]
pub(super) struct Responses {
    /// The history when it reached its limit. Checking it then would stall the cluster for seconds.
    full: Option<History>,
}

impl Checker for Responses {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        if matches!(observation, Observation::HistoryFull) {
            self.full.get_or_insert_with(|| run.view.history.clone());
        }
        Ok(())
    }

    fn finish(&mut self, run: &mut Run<'_>) -> Checked {
        let history = self.full.as_ref().unwrap_or(&run.view.history);
        api::check::check_responses(history, run.view.conditions(), run.coverage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use crate::guarantee::Guarantee;
    use crate::history::calls::Response;
    use crate::history::requests;
    use crate::scope::RunKind;
    use detcd_proto::etcdserverpb::{PutResponse, ResponseHeader};

    /// The verdict on a served cluster that acknowledges a put which is not in its log.
    fn verdict_on_invented_put(is_full: bool) -> Option<Guarantee> {
        let mut cluster = Fixture::healthy();
        cluster.accepts(Observation::KindChanged(RunKind::Served));
        if is_full {
            cluster.accepts(Observation::HistoryFull);
        }

        let number = cluster.call(0, requests::put("a", "b".into()));
        let header = Some(ResponseHeader { revision: 2, ..Default::default() });
        let outcome = Ok(Response::Put(PutResponse { header, prev_kv: None }));
        cluster.accepts(cluster.returned(number, &outcome));
        cluster.oracle.check_history().map(|violation| violation.guarantee)
    }

    #[test]
    fn responses_are_checked_until_the_history_is_full() {
        assert_eq!(verdict_on_invented_put(false), Some(Guarantee::ApiModel));
        assert_eq!(verdict_on_invented_put(true), None);
    }
}
