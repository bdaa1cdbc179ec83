//! Measures how degraded members in a three-member cluster affect etcd's Go client, for both etcd
//! and detcd. Generates the table in `docs/reference/single-member-failures.md`, which explains the
//! faults and columns.
//!
//! Each case runs in a child process with its own network and mount namespaces. Requires root,
//! iproute2, strace, loop devices, `mkfs.ext4`, `DETCD_ETCD` and `DETCD_CLIENT`.
//!
//! | variable | effect |
//! |---|---|
//! | `DETCD_ROWS=full disk,leader: killed` | only the rows whose names contain one of these |
//! | `DETCD_VERBOSE=true` | print request errors |
//! | `REWRITE=1` | write the table into its page, if all rows were measured |

pub(super) mod fault;
mod observer;
mod table;
mod testbed;

use crate::faults::network;
use crate::support::settings;
use anyhow::{Result, ensure};
use fault::{Fault, Injected};
use observer::{Observation, Observer};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::process::{ExitCode, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{fmt, thread};
use testbed::{DEGRADED, Testbed};

/// The environment variable that passes the case to the namespaced child process.
pub(crate) const INSIDE: &str = "DETCD_INSIDE_GRAY_FAILURE";

/// Twice the lease TTL, so that an unrenewed lease has time to expire.
const FAULT_DURATION: Duration = Duration::from_secs(20);

/// The degraded member's role when the fault starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Role {
    Follower,
    Leader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Server {
    Etcd,
    Detcd,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Row {
    role: Role,
    fault: Fault,
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role {
            _ if Fault::OF_SEVERAL.contains(&self.fault) => f.write_str(self.fault.name()),
            Role::Follower => write!(f, "follower: {}", self.fault.name()),
            Role::Leader => write!(f, "leader: {}", self.fault.name()),
        }
    }
}

type Case = (Row, Server);

/// The result of one case.
#[derive(Debug, Serialize, Deserialize)]
struct Measurement {
    during_fault: Observation,
    /// Whether all members and watches recovered after the fault ended.
    has_recovered: bool,
}

type Measurements = BTreeMap<Case, Measurement>;

pub(crate) fn run() -> Result<()> {
    let filter = settings::value("DETCD_ROWS", String::new());
    let rows = selected_rows(&filter);
    assert!(!rows.is_empty(), "no row matches DETCD_ROWS={filter}");

    let mut cases = Vec::new();
    for row in &rows {
        cases.push((*row, Server::Detcd));
        if row.fault.reaches_etcd() {
            cases.push((*row, Server::Etcd));
        }
    }
    let measurements = measure_all(&cases);
    let is_complete = measurements.len() == cases.len();

    let table = table::render(&rows, &measurements);
    println!("\n{table}");
    if settings::should_rewrite() && filter.is_empty() && is_complete {
        table::rewrite_page(&table)?;
    }

    let mut failures = Vec::new();
    for row in rows {
        let violated = violated_guarantees(row, &measurements);
        failures.extend(violated.iter().map(|guarantee| format!("{row}: {guarantee}")));
    }
    if !is_complete {
        failures.push("some cases could not be measured; see the output above".to_string());
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn selected_rows(filter: &str) -> Vec<Row> {
    let roles = [Role::Follower, Role::Leader];
    let rows = roles.into_iter().flat_map(|role| Fault::OF_ONE.map(|fault| Row { role, fault }));
    let rows = rows.chain(Fault::OF_SEVERAL.map(|fault| Row { role: Role::Leader, fault }));
    rows.filter(|row| filter.split(',').any(|part| row.to_string().contains(part))).collect()
}

fn violated_guarantees(row: Row, measurements: &Measurements) -> Vec<&'static str> {
    let mut violated = Vec::new();
    let Some(detcd) = measurements.get(&(row, Server::Detcd)) else { return violated };
    let Observation { puts, reads, lost_leases, elections, .. } = &detcd.during_fault;

    let last_served = Duration::from_millis(puts.last_served_ms.min(reads.last_served_ms));
    if last_served < FAULT_DURATION * 3 / 4 {
        violated.push("no put, or no read, was served in the last quarter of the fault");
    }
    if !detcd.has_recovered {
        violated.push("a member or a watch did not serve again after the fault");
    }

    let elections_max = match row.fault {
        Fault::TwoSlowDisks | Fault::AllSlowDisks | Fault::AllDisksStall => 0,
        _ => u64::from(row.role == Role::Leader),
    };
    if *elections > elections_max {
        violated.push("there were needless elections");
    }

    let etcd = measurements.get(&(row, Server::Etcd));
    let lost_with_etcd = etcd.map_or(0, |etcd| etcd.during_fault.lost_leases);
    if row.role == Role::Follower && *lost_leases > lost_with_etcd {
        violated.push("leases were lost that etcd keeps");
    }
    violated
}

/// Cases are mostly idle, so this may exceed the core count.
const PARALLEL_CASES: usize = 6;

fn measure_all(cases: &[Case]) -> Measurements {
    let queue = &Mutex::new(cases.iter());
    thread::scope(|scope| {
        let workers: Vec<_> =
            (0..PARALLEL_CASES).map(|_| scope.spawn(|| measure_queued(queue))).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    })
}

fn measure_queued(queue: &Mutex<std::slice::Iter<'_, Case>>) -> Measurements {
    let mut measurements = Measurements::new();
    loop {
        let Some(&(row, server)) = queue.lock().unwrap().next() else { return measurements };
        match measure_in_namespaces((row, server)) {
            Ok(measurement) => {
                if settings::is_verbose() {
                    println!("{row} ({server:?}): {measurement:?}");
                }
                measurements.insert((row, server), measurement);
            }
            Err(error) => println!("{row} ({server:?}) was not measured: {error:#}"),
        }
    }
}

/// Starts the copy of this process that calls `run_inside`.
fn measure_in_namespaces(case: Case) -> Result<Measurement> {
    let mut command = network::in_namespaces()?;
    command.env(INSIDE, serde_json::to_string(&case)?).stderr(Stdio::inherit());

    let output = command.output()?;
    ensure!(output.status.success(), "{}", output.status);
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Measures one case, and prints the result as JSON.
pub(crate) fn run_inside(case: &str) -> ExitCode {
    let (row, server) = serde_json::from_str(case).unwrap();
    match measure(row, server) {
        Ok(measurement) => {
            println!("{}", serde_json::to_string(&measurement).unwrap());
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{row} ({server:?}): {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn measure(row: Row, server: Server) -> Result<Measurement> {
    let binary = match server {
        Server::Etcd => settings::tool("DETCD_ETCD")?,
        // A statically linked server would ignore the preloaded clock skew library.
        Server::Detcd if row.fault == Fault::WrongClock => settings::this_build().to_path_buf(),
        Server::Detcd => settings::server(),
    };
    let mut testbed = Testbed::new(&binary)?;
    row.fault.prepare(&mut testbed)?;
    testbed.start()?;

    let mut observer = Observer::spawn(&testbed)?;
    observer.prepare(if row.role == Role::Leader { DEGRADED } else { DEGRADED + 1 })?;

    observer.start()?;
    let began_at = Instant::now();
    let injected = Injected::begin(row.fault, &mut testbed)?;
    thread::sleep(FAULT_DURATION.saturating_sub(began_at.elapsed()));
    let during_fault = observer.stop()?;

    injected.end(&mut testbed, &mut observer)?;
    let recovery = observer.await_recovery();
    if let Err(error) = &recovery {
        eprintln!("{row} ({server:?}): {error:#}");
    }
    Ok(Measurement { during_fault, has_recovered: recovery.is_ok() })
}
