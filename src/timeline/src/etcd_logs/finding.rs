//! A fault that etcd's logs show, with the lines that support it.

use super::fact::Fact;
use crate::diagnosis::{Cause, CauseKind, MemberList};
use crate::periods::{Period, Periods, length_us};
use crate::timeline::format_duration;

/// What went wrong. Members are positions in the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Member(CauseKind, usize),
    /// Each link has the lower position first.
    Links(CauseKind, Vec<(usize, usize)>),
    /// The member had no leader, and the logs that could tell why are missing.
    NoLeader(usize),
    /// The alarm with this name was raised.
    Alarm(String),
}

/// A fault and its evidence.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) fault: Fault,
    /// The period that the logs prove. The real one usually began earlier.
    pub(super) period: Period,
    /// Whether a line shows the recovery. Otherwise the fault may have outlasted `period`.
    pub(super) is_over: bool,
    /// The symptoms and any other causes that fit them, as a clause without a final period.
    pub(super) evidence: String,
    /// The supporting lines. Never empty.
    pub(super) facts: Vec<Fact>,
}

impl Finding {
    /// The fault as a cause, if the logs show one.
    pub(super) fn cause(&self) -> Option<Cause> {
        let period = self.period.clone();
        let evidence = self.evidence.clone();
        match &self.fault {
            Fault::Member(kind, member) => Some(Cause::of_member(*kind, *member, period, evidence)),
            Fault::Links(kind, links) => {
                Some(Cause::of_links(*kind, links.clone(), period, evidence))
            }
            Fault::NoLeader(_) | Fault::Alarm(_) => None,
        }
    }

    /// A short name, such as `partition`.
    pub(super) fn class(&self) -> &'static str {
        match self.fault {
            Fault::Member(kind, _) | Fault::Links(kind, _) => kind.name(),
            Fault::NoLeader(_) => "no-leader",
            Fault::Alarm(_) => "alarm",
        }
    }

    /// The affected members. An alarm affects all of them, and lists none.
    pub(super) fn members(&self) -> Vec<usize> {
        match self.fault {
            Fault::NoLeader(member) => vec![member],
            Fault::Member(..) | Fault::Links(..) | Fault::Alarm(_) => {
                self.cause().map(|cause| cause.members).unwrap_or_default()
            }
        }
    }

    /// What went wrong and for how long, such as `m1 is down for 6.20 s`.
    pub(super) fn describe(&self, member_list: &MemberList) -> String {
        let title = match &self.fault {
            Fault::NoLeader(member) => format!("{} has no leader", member_list.names[*member]),
            Fault::Alarm(name) => format!("the {name} alarm is active"),
            Fault::Member(..) | Fault::Links(..) => {
                self.cause().expect("this fault is a cause").title(member_list)
            }
        };
        let duration = format_duration(length_us(&self.period));
        if self.is_over {
            format!("{title} for {duration}")
        } else {
            format!("{title} for at least {duration}, with no recovery logged")
        }
    }
}

/// The periods of a member's own faults.
pub(super) fn periods_of(findings: &[Finding], member: usize) -> Periods {
    let own =
        findings.iter().filter(|one| matches!(one.fault, Fault::Member(_, of) if of == member));
    Periods::of(own.map(|finding| finding.period.clone()))
}
