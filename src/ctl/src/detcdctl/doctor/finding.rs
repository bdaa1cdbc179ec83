//! The things that `doctor` reports.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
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
pub(crate) struct Finding {
    pub(crate) severity: Severity,
    /// A sentence that describes the problem.
    pub(crate) what: String,
    pub(crate) remedy: &'static str,
    /// The page of the documentation about it.
    pub(crate) page: &'static str,
}

/// Collects the findings of all checks.
#[derive(Default)]
pub(crate) struct Report {
    pub(crate) findings: Vec<Finding>,
}

impl Report {
    pub(crate) fn add(
        &mut self,
        severity: Severity,
        page: &'static str,
        what: String,
        remedy: &'static str,
    ) {
        self.findings.push(Finding { severity, what, remedy, page });
    }
}
