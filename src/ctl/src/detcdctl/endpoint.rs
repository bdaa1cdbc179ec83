//! Commands that ask each member by itself: `endpoint`, `defrag`, and `alarm`.

use crate::backups::table::{size, table};
use crate::detcdctl::args::exactly;
use crate::detcdctl::failure::{Cause, ERROR, Failure, Result, with_timeout};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::duration::duration;
use crate::detcdctl::output::fields::Fields;
use crate::detcdctl::output::{Format, json};
use clap::{Args, Subcommand};
use detcd_client::Rpc;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, DefragmentRequest, HashKvRequest, HashKvResponse, MemberListRequest,
    RangeRequest, StatusRequest, StatusResponse,
};
use futures::future::join_all;
use std::time::{Duration, Instant};

/// The state of single members.
#[derive(Args)]
pub(crate) struct Endpoint {
    /// Ask all members of the cluster.
    #[arg(long, global = true)]
    cluster: bool,
    #[command(subcommand)]
    query: Query,
}

#[derive(Subcommand)]
enum Query {
    /// Checks whether members respond, and whether an alarm is raised.
    Health,
    /// Prints the version, the size and the log position of members.
    Status,
    /// Prints a hash of all data, to compare members.
    Hashkv {
        /// The data at this revision; 0 for now.
        #[arg(long, default_value_t = 0)]
        rev: i64,
    },
}

/// Asks members to give unused space back (detcd has none).
#[derive(Args)]
pub(crate) struct Defrag {
    #[arg(hide = true)]
    words: Vec<String>,
    /// Ask all members of the cluster.
    #[arg(long)]
    cluster: bool,
}

/// Alarms: no space, or corrupt data.
#[derive(Subcommand)]
pub(crate) enum Alarm {
    /// Lists the alarms that are raised.
    List {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Ends all alarms.
    Disarm {
        #[arg(hide = true)]
        words: Vec<String>,
    },
}

/// The members to ask: those of `--endpoints`, or all with `--cluster`.
async fn addresses(cluster: bool, options: &Options) -> Result<Vec<String>> {
    if !cluster {
        return Ok(options.client.endpoints.clone());
    }
    // Without a leader the list of a single member is better than none.
    let listed = options.connect().await?.call(MemberListRequest { linearizable: false }).await;
    let listed = listed.map_err(|error| {
        Failure::from(error).within("failed to fetch endpoints from etcd cluster member list: {}")
    })?;
    Ok(listed.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

pub(crate) async fn endpoint(args: Endpoint, options: &Options) -> Result<()> {
    options.output.refuse(&[Format::Protobuf])?;
    let addresses = addresses(args.cluster, options).await?;
    match args.query {
        Query::Health => health(&addresses, options).await,
        Query::Status => status(&addresses, options).await,
        Query::Hashkv { rev } => hash(rev, &addresses, options).await,
    }
}

struct Health {
    address: String,
    took: Duration,
    /// The reason why the member is not healthy.
    error: String,
}

async fn health(addresses: &[String], options: &Options) -> Result<()> {
    let all = join_all(addresses.iter().map(|address| health_of(address, options))).await;
    let is_healthy = |health: &Health| health.error.is_empty();
    match options.output.format {
        Format::Json => {
            let all = all.iter().map(|health| {
                let mut fields = vec![
                    ("endpoint", json::string(&health.address)),
                    ("health", is_healthy(health).to_string()),
                    ("took", json::string(&duration(health.took))),
                ];
                if !is_healthy(health) {
                    fields.push(("error", json::string(&health.error)));
                }
                json::object(&fields)
            });
            println!("{}", json::list(all));
        }
        Format::Table => {
            let rows = all.iter().map(|health| {
                let healthy = is_healthy(health).to_string();
                vec![health.address.clone(), healthy, duration(health.took), health.error.clone()]
            });
            print!(
                "{}",
                table(&["endpoint", "health", "took", "error"], &rows.collect::<Vec<_>>())
            );
        }
        Format::Fields => {
            for health in &all {
                println!(
                    "\"Endpoint\" : {:?}\n\"Health\" : {}",
                    health.address,
                    is_healthy(health)
                );
                println!("\"Took\" : {}\n\"Error\" : {}\n", duration(health.took), health.error);
            }
        }
        Format::Simple | Format::Protobuf => {
            for Health { address, took, error } in &all {
                if error.is_empty() {
                    let took = duration(*took);
                    let proof = "successfully committed proposal";
                    println!("{address} is healthy: {proof}: took = {took}");
                } else {
                    eprintln!("{address} is unhealthy: failed to commit proposal: {error}");
                }
            }
        }
    }
    let failed = all.into_iter().filter(|health| !is_healthy(health));
    fail_at(failed.map(|health| (health.address, health.error)).collect(), "unhealthy cluster")
}

/// Fails with this text if any address has an error.
fn fail_at(errors: Vec<(String, String)>, text: &str) -> Result<()> {
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(ERROR, text).because(Cause::Endpoints(errors))),
    }
}

/// A member is healthy if a read with a quorum succeeds and no alarm is raised.
async fn health_of(address: &str, options: &Options) -> Health {
    let begin = Instant::now();
    let asked = with_timeout(options.client.command_timeout, async {
        let mut client = options.connect_to(address).await?;
        let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
        match client.call(request).await {
            // A member that knows who may do what has a leader.
            Err(error) if !error.to_string().ends_with("permission denied") => {
                return Err(error.into());
            }
            _ => {}
        }
        Ok((begin.elapsed(), client.call(list_alarms()).await))
    });
    let (took, error) = match asked.await {
        Ok((took, Ok(response))) if response.alarms.is_empty() => (took, String::new()),
        Ok((took, Ok(response))) => {
            let names = response.alarms.iter().map(|alarm| alarm.alarm().as_str_name());
            let names: String = names.map(|name| format!("{name} ")).collect();
            (took, format!("Active Alarm(s): {names}"))
        }
        Ok((took, Err(_))) => (took, "Unable to fetch the alarm list".to_string()),
        Err(failure) => (begin.elapsed(), failure.text),
    };
    Health { address: address.to_string(), took, error }
}

/// Sends the request to each member. Members that don't respond are named on the error output.
async fn ask_each<R: Rpc>(
    addresses: &[String],
    options: &Options,
    what: &str,
    request: R,
) -> (Vec<(String, R::Response)>, Option<Failure>) {
    let (mut responses, mut errors, mut failure) = (Vec::new(), Vec::new(), None);
    for address in addresses {
        match call_at(address, options, request.clone()).await {
            Ok(response) => responses.push((address.clone(), response)),
            Err(reason) => {
                eprintln!("Failed to get the {what} of endpoint {address} ({})", reason.text);
                errors.push((address.clone(), reason.text.clone()));
                failure = Some(reason);
            }
        }
    }
    (responses, failure.map(|last| last.because(Cause::Endpoints(errors))))
}

/// A list in JSON as Go writes it: an empty one is `null`.
fn listed(name: &str, responses: impl Iterator<Item = (String, String)>) -> String {
    let all: Vec<String> = responses
        .map(|(address, response)| {
            json::object(&[("Endpoint", json::string(&address)), (name, response)])
        })
        .collect();
    if all.is_empty() { "null".to_string() } else { json::list(all.into_iter()) }
}

async fn call_at<R: Rpc>(address: &str, options: &Options, request: R) -> Result<R::Response> {
    Ok(options.connect_to(address).await?.call(request).await?)
}

async fn status(addresses: &[String], options: &Options) -> Result<()> {
    let (responses, failure) = ask_each(addresses, options, "status", StatusRequest {}).await;
    let rows: Vec<Vec<String>> = responses.iter().map(status_row).collect();
    match options.output.format {
        Format::Json => {
            let all = responses.iter().map(|(address, status)| {
                (address.clone(), json::message("StatusResponse", status))
            });
            println!("{}", listed("Status", all));
        }
        Format::Table => print!("{}", table(&STATUS_HEAD, &rows)),
        Format::Fields => {
            for (address, status) in &responses {
                let show = |fields: &mut Fields| {
                    status_fields(fields, address, status);
                };
                options.output.print("StatusResponse", status, String::new, show);
            }
        }
        _ => rows.iter().for_each(|row| println!("{}", row.join(", "))),
    }
    // etcdctl says no more than which member did not respond.
    failure.map_or(Ok(()), |failure| Err(Failure::new(ERROR, "").because(failure.cause)))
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
    let bytes = |bytes: i64| size(u64::try_from(bytes).unwrap_or(0));
    let used = (status.db_size_in_use * 100).checked_div(status.db_size).unwrap_or(100);
    vec![
        address.clone(),
        format!("{id:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        bytes(status.db_size),
        bytes(status.db_size_in_use),
        format!("{}%", 100 - used),
        bytes(status.db_size_quota),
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

async fn hash(revision: i64, addresses: &[String], options: &Options) -> Result<()> {
    let (responses, failure) =
        ask_each(addresses, options, "hash", HashKvRequest { revision }).await;
    let row = |(address, response): &(String, HashKvResponse)| {
        vec![address.clone(), response.hash.to_string(), response.hash_revision.to_string()]
    };
    let rows: Vec<Vec<String>> = responses.iter().map(row).collect();
    match options.output.format {
        Format::Json => {
            let all = responses.iter().map(|(address, response)| {
                (address.clone(), json::message("HashKVResponse", response))
            });
            println!("{}", listed("HashKV", all));
        }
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
        _ => rows.iter().for_each(|row| println!("{}", row.join(", "))),
    }
    failure.map_or(Ok(()), Err)
}

pub(crate) async fn defrag(args: Defrag, options: &Options) -> Result<()> {
    let mut errors = Vec::new();
    for address in addresses(args.cluster, options).await? {
        let begin = Instant::now();
        let asked = call_at(&address, options, DefragmentRequest {}).await;
        let took = duration(begin.elapsed());
        match asked {
            Ok(_) => println!("Finished defragmenting etcd member[{address}]. took {took}"),
            Err(failure) => {
                let text = failure.text;
                eprintln!("Failed to defragment etcd member[{address}]. took {took}. ({text})");
                errors.push((address, text));
            }
        }
    }
    fail_at(errors, "")
}

fn list_alarms() -> AlarmRequest {
    AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() }
}

pub(crate) async fn alarm(args: Alarm, options: &Options) -> Result<()> {
    options.output.refuse_table()?;
    let (name, words) = match args {
        Alarm::List { words } => ("list", words),
        Alarm::Disarm { words } => ("disarm", words),
    };
    let [] = exactly(words, &format!("alarm {name} command accepts no arguments"))?;
    let mut client = options.connect().await?;
    let mut response = client.call(list_alarms()).await?;
    if name == "disarm" {
        let raised = std::mem::take(&mut response.alarms);
        response.header = None;
        for one in raised {
            let request = AlarmRequest {
                action: AlarmAction::Deactivate.into(),
                member_id: one.member_id,
                alarm: one.alarm,
            };
            let mut ended = client.call(request).await?;
            response.header = ended.header;
            response.alarms.append(&mut ended.alarms);
        }
    }
    let kind = |alarm: i32| AlarmType::try_from(alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
    let simple = || {
        let line = |alarm: &detcd_proto::etcdserverpb::AlarmMember| {
            format!("memberID:{} alarm:{} \n", alarm.member_id, kind(alarm.alarm))
        };
        response.alarms.iter().map(line).collect::<String>()
    };
    options.output.print("AlarmResponse", &response, simple, |fields| {
        fields.header(response.header.as_ref());
        for alarm in &response.alarms {
            fields.id("MemberID", alarm.member_id);
            fields.line("AlarmType", kind(alarm.alarm));
            fields.end();
        }
    });
    Ok(())
}
