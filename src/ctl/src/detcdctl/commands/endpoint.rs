//! The maintenance commands `endpoint`, `defrag` and `alarm`.

use crate::backups::table::{size, table};
use crate::detcdctl::args::exactly;
use crate::detcdctl::failure::cause::{Cause, FailedEndpoint};
use crate::detcdctl::failure::{ERROR, Failure, Result, with_timeout};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::duration::duration;
use crate::detcdctl::output::fields::Fields;
use crate::detcdctl::output::{Format, json};
use crate::help::examples;
use clap::{Args, Subcommand};
use detcd_client::{Client, ConfigError, Rpc, WireError};
use detcd_proto::Error::NotSupportedForLearner;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, HashKvRequest, MemberListRequest,
    RangeRequest, StatusRequest, StatusResponse,
};
use futures::future::join_all;
use std::time::{Duration, Instant};

/// Query the health and status of individual members.
#[derive(Args)]
pub(crate) struct Endpoint {
    /// Use all endpoints from the cluster's member list.
    #[arg(long, global = true)]
    cluster: bool,
    #[command(subcommand)]
    query: Query,
}

#[derive(Subcommand)]
enum Query {
    /// Check that each endpoint responds and has no active alarms.
    Health,
    /// Print each endpoint's version, database size and Raft status.
    #[command(after_help = examples(&["detcdctl endpoint status --cluster -w table"]))]
    Status,
    /// Print a hash of each endpoint's keys, for comparing members.
    Hashkv {
        /// Revision to hash, or 0 for the latest.
        #[arg(long, value_name = "REVISION", default_value_t = 0)]
        rev: i64,
    },
}

/// Defragment members (unnecessary with detcd).
#[derive(Args)]
pub(crate) struct Defrag {
    /// Use all endpoints from the cluster's member list.
    #[arg(long)]
    cluster: bool,
}

/// List or clear NOSPACE and CORRUPT alarms.
#[derive(Subcommand)]
pub(crate) enum Alarm {
    /// List active alarms.
    List {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Clear all alarms.
    Disarm {
        #[arg(hide = true)]
        words: Vec<String>,
    },
}

/// An endpoint to query.
struct Target {
    address: String,
    /// Whether `--cluster` selected it. Otherwise the user asked for this very endpoint.
    is_listed: bool,
}

impl Target {
    /// Whether to leave this endpoint out because it is a learner, which rejects most requests and
    /// all logins. Tells the user if so.
    fn is_skipped_after(&self, failure: &Failure) -> bool {
        let is_skipped = self.is_listed
            && matches!(failure.cause, Cause::Server(WireError::Api(NotSupportedForLearner)));
        if is_skipped {
            eprintln!("Skipped endpoint {}: a learner does not serve this request", self.address);
        }
        is_skipped
    }
}

/// The endpoints to query: `--endpoints`, or every member with `--cluster`.
async fn targets(cluster: bool, options: &Options) -> Result<Vec<Target>> {
    if options.client.endpoints.is_empty() {
        return Err(Failure::of(ConfigError::NoEndpoint).because(Cause::Usage));
    }
    let to_target = |address| Target { address, is_listed: cluster };
    if !cluster {
        return Ok(options.client.endpoints.iter().cloned().map(to_target).collect());
    }

    // The read is not linearizable, so that it also works without a leader.
    let listed = options.connect().await?.call(MemberListRequest { linearizable: false }).await;
    let listed = listed.map_err(|error| {
        Failure::from(error)
            .with_context("failed to fetch endpoints from etcd cluster member list: {}")
    })?;
    Ok(listed.members.into_iter().flat_map(|member| member.client_ur_ls).map(to_target).collect())
}

pub(crate) async fn endpoint(args: Endpoint, options: &Options) -> Result<()> {
    options.output.reject(&[Format::Protobuf])?;
    let targets = targets(args.cluster, options).await?;
    match args.query {
        Query::Health => health(&targets, options).await,
        Query::Status => status(&targets, options).await,
        Query::Hashkv { rev } => hash(rev, &targets, options).await,
    }
}

struct Health {
    address: String,
    took: Duration,
    /// Why the member is not healthy.
    failure: Option<Failure>,
}

impl Health {
    fn is_healthy(&self) -> bool {
        self.failure.is_none()
    }

    /// The failure message, or empty for a healthy member.
    fn error(&self) -> &str {
        self.failure.as_ref().map_or("", |failure| &failure.text)
    }

    fn to_json(&self) -> String {
        let mut fields = vec![
            ("endpoint", json::string(&self.address)),
            ("health", self.is_healthy().to_string()),
            ("took", json::string(&duration(self.took))),
        ];
        if !self.is_healthy() {
            fields.push(("error", json::string(self.error())));
        }
        json::object(&fields)
    }

    fn to_row(&self) -> Vec<String> {
        vec![
            self.address.clone(),
            self.is_healthy().to_string(),
            duration(self.took),
            self.error().to_string(),
        ]
    }

    fn print_fields(&self) {
        println!("\"Endpoint\" : {:?}\n\"Health\" : {}", self.address, self.is_healthy());
        println!("\"Took\" : {}\n\"Error\" : {}\n", duration(self.took), self.error());
    }

    fn print_simple(&self) {
        let address = &self.address;
        if self.is_healthy() {
            let took = duration(self.took);
            println!("{address} is healthy: successfully committed proposal: took = {took}");
        } else {
            eprintln!("{address} is unhealthy: failed to commit proposal: {}", self.error());
        }
    }
}

async fn health(targets: &[Target], options: &Options) -> Result<()> {
    let checks = targets.iter().map(|target| health_of(&target.address, options));
    let mut all = Vec::new();
    for (target, health) in targets.iter().zip(join_all(checks).await) {
        if !health.failure.as_ref().is_some_and(|failure| target.is_skipped_after(failure)) {
            all.push(health);
        }
    }

    match options.output.format {
        Format::Json => println!("{}", json::list(all.iter().map(Health::to_json))),
        Format::Table => {
            let rows: Vec<_> = all.iter().map(Health::to_row).collect();
            print!("{}", table(&["endpoint", "health", "took", "error"], &rows));
        }
        Format::Fields => {
            for health in &all {
                health.print_fields();
            }
        }
        Format::Simple | Format::Protobuf => {
            for health in &all {
                health.print_simple();
            }
        }
    }

    let mut failed = Vec::new();
    for Health { address, failure, .. } in all {
        if let Some(failure) = failure {
            failed.push(FailedEndpoint { address, cause: failure.cause });
        }
    }
    fail_if_any(failed, "unhealthy cluster")
}

/// Fails with the given message if any endpoint failed.
fn fail_if_any(failed: Vec<FailedEndpoint>, text: &str) -> Result<()> {
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure::new(ERROR, text).because(Cause::Endpoints(failed)))
}

/// A member is healthy if a quorum read succeeds and no alarm is raised.
async fn health_of(address: &str, options: &Options) -> Health {
    let started_at = Instant::now();
    let checked = with_timeout(options.client.command_timeout, async {
        let mut client = options.connect_to(address).await?;

        // As in etcdctl, a denied read counts as a success: the member has processed it.
        let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
        if let Err(error) = client.call(request).await
            && !error.is(detcd_proto::Error::PermissionDenied)
        {
            return Err(error.into());
        }
        let took = started_at.elapsed();

        let failure = check_alarms(&mut client).await.err();
        Ok(Health { address: address.to_string(), took, failure })
    });
    checked.await.unwrap_or_else(|failure| Health {
        address: address.to_string(),
        took: started_at.elapsed(),
        failure: Some(failure),
    })
}

/// Fails if an alarm is raised, or if the alarms can't be listed.
async fn check_alarms(client: &mut Client) -> Result<()> {
    let Ok(response) = client.call(list_alarms()).await else {
        return Err(Failure::of("Unable to fetch the alarm list"));
    };
    if response.alarms.is_empty() {
        return Ok(());
    }

    let names: String =
        response.alarms.iter().map(|alarm| format!("{} ", alarm.alarm().as_str_name())).collect();
    Err(Failure::of(format!("Active Alarm(s): {names}")).because(Cause::Alarm))
}

/// Sends the request to each member, and prints an error for those that fail. Returns the responses
/// with their addresses, and the last failure, whose cause lists all failed members.
async fn query_each<R: Rpc>(
    targets: &[Target],
    options: &Options,
    what: &str,
    request: R,
) -> (Vec<(String, R::Response)>, Option<Failure>) {
    let mut responses = Vec::new();
    let mut failed = Vec::new();
    let mut last_failure = None;
    for target in targets {
        let address = &target.address;
        match call_at(address, options, request.clone()).await {
            Ok(response) => responses.push((address.clone(), response)),
            Err(failure) if target.is_skipped_after(&failure) => {}
            Err(failure) => {
                eprintln!("Failed to get the {what} of endpoint {address} ({})", failure.text);
                let cause = failure.cause.clone();
                failed.push(FailedEndpoint { address: address.clone(), cause });
                last_failure = Some(failure);
            }
        }
    }
    (responses, last_failure.map(|last| last.because(Cause::Endpoints(failed))))
}

/// The JSON `[{"Endpoint": ADDRESS, RPC: RESPONSE}, ...]`. As in Go, an empty list is `null`.
fn responses_json<M: prost::Message>(rpc: &str, responses: &[(String, M)]) -> String {
    if responses.is_empty() {
        return "null".to_string();
    }
    json::list(responses.iter().map(|(address, response)| {
        let response = json::message(&format!("{rpc}Response"), response);
        json::object(&[("Endpoint", json::string(address)), (rpc, response)])
    }))
}

fn print_rows(rows: &[Vec<String>]) {
    for row in rows {
        println!("{}", row.join(", "));
    }
}

async fn call_at<R: Rpc>(address: &str, options: &Options, request: R) -> Result<R::Response> {
    Ok(options.connect_to(address).await?.call(request).await?)
}

async fn status(targets: &[Target], options: &Options) -> Result<()> {
    let (responses, failure) = query_each(targets, options, "status", StatusRequest {}).await;

    let rows: Vec<Vec<String>> = responses.iter().map(status_row).collect();
    match options.output.format {
        Format::Json => println!("{}", responses_json("Status", &responses)),
        Format::Table => print!("{}", table(&STATUS_HEAD, &rows)),
        Format::Fields => {
            for (address, status) in &responses {
                options.output.print("StatusResponse", status, String::new, |fields| {
                    status_fields(fields, address, status)
                });
            }
        }
        Format::Simple | Format::Protobuf => print_rows(&rows),
    }

    match failure {
        // etcdctl prints no `Error:` line here.
        Some(failure) => Err(Failure::new(ERROR, "").because(failure.cause)),
        None => Ok(()),
    }
}

const STATUS_HEAD: [&str; 16] = [
    "endpoint",
    "ID",
    "version",
    "storage version",
    "db size",
    "in use",
    "percentage not in use",
    "quota",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
    "downgrade target version",
    "downgrade enabled",
];

fn status_row((address, status): &(String, StatusResponse)) -> Vec<String> {
    let id = status.header.unwrap_or_default().member_id;
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    let used_percent = (status.db_size_in_use * 100).checked_div(status.db_size).unwrap_or(100);
    vec![
        address.clone(),
        format!("{id:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        signed_size(status.db_size),
        signed_size(status.db_size_in_use),
        format!("{}%", 100 - used_percent),
        signed_size(status.db_size_quota),
        (status.leader == id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

fn signed_size(bytes: i64) -> String {
    size(u64::try_from(bytes).unwrap_or(0))
}

fn status_fields(fields: &mut Fields, address: &str, status: &StatusResponse) {
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    fields.header(status.header.as_ref());
    fields.quoted("Version", status.version.as_bytes());
    fields.quoted("StorageVersion", status.storage_version.as_bytes());
    fields.line("DBSize", status.db_size);
    fields.line("DBSizeInUse", status.db_size_in_use);
    fields.line("DBSizeQuota", status.db_size_quota);
    fields.line("Leader", status.leader);
    fields.line("IsLearner", status.is_learner);
    fields.line("RaftIndex", status.raft_index);
    fields.line("RaftTerm", status.raft_term);
    fields.line("RaftAppliedIndex", status.raft_applied_index);
    fields.line("Errors", format_args!("[{}]", status.errors.join(" ")));
    fields.quoted("Endpoint", address.as_bytes());
    fields.quoted("DowngradeTargetVersion", downgrade.target_version.as_bytes());
    fields.line("DowngradeEnabled", downgrade.enabled);
    fields.end();
}

async fn hash(revision: i64, targets: &[Target], options: &Options) -> Result<()> {
    let (responses, failure) =
        query_each(targets, options, "hash", HashKvRequest { revision }).await;

    let mut rows = Vec::new();
    for (address, response) in &responses {
        rows.push(vec![
            address.clone(),
            response.hash.to_string(),
            response.hash_revision.to_string(),
        ]);
    }
    match options.output.format {
        Format::Json => println!("{}", responses_json("HashKV", &responses)),
        Format::Table => print!("{}", table(&["endpoint", "hash", "hash revision"], &rows)),
        Format::Fields => {
            for (address, response) in &responses {
                options.output.print("HashKVResponse", response, String::new, |fields| {
                    fields.header(response.header.as_ref());
                    fields.quoted("Endpoint", address.as_bytes());
                    fields.line("Hash", response.hash);
                    fields.line("HashRevision", response.hash_revision);
                    fields.end();
                });
            }
        }
        Format::Simple | Format::Protobuf => print_rows(&rows),
    }
    failure.map_or(Ok(()), Err)
}

pub(crate) async fn defrag(args: Defrag, options: &Options) -> Result<()> {
    let mut failed = Vec::new();
    for target in targets(args.cluster, options).await? {
        let address = target.address.clone();
        let started_at = Instant::now();
        let asked = call_at(&address, options, DefragmentRequest {}).await;
        let took = duration(started_at.elapsed());
        match asked {
            Ok(_) => println!("Finished defragmenting etcd member[{address}]. took {took}"),
            Err(failure) if target.is_skipped_after(&failure) => {}
            Err(failure) => {
                let text = failure.text;
                eprintln!("Failed to defragment etcd member[{address}]. took {took}. ({text})");
                failed.push(FailedEndpoint { address, cause: failure.cause });
            }
        }
    }
    fail_if_any(failed, "")
}

fn list_alarms() -> AlarmRequest {
    AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() }
}

pub(crate) async fn alarm(args: Alarm, options: &Options) -> Result<()> {
    options.output.reject_table()?;
    let disarms = matches!(args, Alarm::Disarm { .. });
    let (name, words) = match args {
        Alarm::List { words } => ("list", words),
        Alarm::Disarm { words } => ("disarm", words),
    };
    let [] = exactly(words, &format!("alarm {name} command accepts no arguments"))?;

    let mut client = options.connect().await?;
    let mut response = client.call(list_alarms()).await?;
    if disarms {
        response = disarm(&mut client, response).await?;
    }

    let mut text = String::new();
    for alarm in &response.alarms {
        text += &format!("memberID:{} alarm:{} \n", alarm.member_id, alarm_name(alarm.alarm));
    }
    options.output.print(
        "AlarmResponse",
        &response,
        || text,
        |fields| {
            fields.header(response.header.as_ref());
            for alarm in &response.alarms {
                fields.id("MemberID", alarm.member_id);
                fields.line("AlarmType", alarm_name(alarm.alarm));
                fields.end();
            }
        },
    );
    Ok(())
}

/// Deactivates each of the `raised` alarms, and merges the responses into one.
async fn disarm(client: &mut Client, raised: AlarmResponse) -> Result<AlarmResponse> {
    let mut merged = AlarmResponse::default();
    for alarm in raised.alarms {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let response = client.call(request).await?;
        merged.header = response.header;
        merged.alarms.extend(response.alarms);
    }
    Ok(merged)
}

fn alarm_name(alarm: i32) -> &'static str {
    AlarmType::try_from(alarm).map_or("UNKNOWN", |kind| kind.as_str_name())
}
