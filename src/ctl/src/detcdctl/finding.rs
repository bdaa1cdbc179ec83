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
    pub(crate) what: String,
    pub(crate) remedy: &'static str,
    /// The page of the documentation about it.
    pub(crate) page: &'static str,
}

#[derive(Default)]
pub(crate) struct Report(pub Vec<Finding>);

impl Report {
    pub(crate) fn add(
        &mut self,
        severity: Severity,
        page: &'static str,
        what: String,
        remedy: &'static str,
    ) {
        self.0.push(Finding { severity, what, remedy, page });
    }
}
