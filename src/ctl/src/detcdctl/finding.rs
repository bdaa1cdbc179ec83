//! The things that `doctor` reports.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Requests fail, or data is in danger.
    Broken,
    /// The cluster could not be examined. It may be healthy.
    Unknown,
    /// It will fail soon, or it is slow.
    Warning,
    /// It works, and could be better.
    Advice,
}

/// Something that is wrong.
#[derive(Clone, Debug)]
pub struct Finding {
    pub severity: Severity,
    pub what: String,
    pub remedy: &'static str,
    /// The page of the documentation about it.
    pub page: &'static str,
}

#[derive(Default)]
pub struct Report(pub Vec<Finding>);

impl Report {
    pub fn add(
        &mut self,
        severity: Severity,
        page: &'static str,
        what: String,
        remedy: &'static str,
    ) {
        self.0.push(Finding { severity, what, remedy, page });
    }
}
