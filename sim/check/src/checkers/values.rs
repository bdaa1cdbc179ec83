//! Checks that every non-resident value is in a data file that the member can read, even if no
//! client requests the value.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::observation::Observation;
use crate::observation::samples::ColdValue;

#[derive(Default)]
pub(super) struct Values;

impl Checker for Values {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        let Observation::ColdValues { member, values } = *observation else { return Ok(()) };
        run.coverage.mark_exercised(Guarantee::ValuesReachable);

        let Some(ColdValue { revision, file, .. }) = values.iter().find(|it| !it.is_file_open)
        else {
            return Ok(());
        };
        let text =
            format!("m{member} has closed file {file}, with the value of revision {revision}");
        run.fail(Guarantee::ValuesReachable, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;

    #[test]
    fn a_value_in_a_closed_data_file_is_detected() {
        let mut cluster = Fixture::healthy();
        let readable = ColdValue { revision: 7, file: 4, is_file_open: true };
        let values = &[readable, ColdValue { is_file_open: false, ..readable }];

        cluster.accepts(Observation::ColdValues { member: 1, values: &[readable] });
        cluster.rejects(Guarantee::ValuesReachable, Observation::ColdValues { member: 1, values });
    }
}
