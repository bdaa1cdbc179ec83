//! `member`, `move-leader` and `downgrade`.

use crate::backups::table::table;
use crate::detcdctl::args::{exactly, parse_member_id};
use crate::detcdctl::commands::keys::is_serializable;
use crate::detcdctl::commands::rejoin::{Rejoin, rejoin};
use crate::detcdctl::failure::cause::BadArgument;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::fields::Fields;
use crate::detcdctl::output::quoting::quote;
use crate::detcdctl::output::{Format, json, print};
use crate::help::{examples, positionals};
use clap::{Args, Subcommand};
use detcd_proto::etcdserverpb::downgrade_request::DowngradeAction;
use detcd_proto::etcdserverpb::{
    DowngradeRequest, Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest, ResponseHeader, StatusRequest,
};
use prost::Message;

/// The output formats that etcdctl does not support for membership changes.
const UNSUPPORTED_FORMATS: [Format; 2] = [Format::Table, Format::Fields];

/// Manage cluster membership.
#[derive(Subcommand)]
pub(crate) enum Members {
    /// List all members.
    List {
        /// Consistency level: l (linearizable) or s (serializable: needs no quorum, but may be
        /// stale).
        #[arg(long, value_name = "LEVEL", default_value = "l")]
        consistency: String,
    },
    /// Add a member and print its startup configuration.
    #[command(help_template = positionals(&[("<NAME>", "Name of the new member")]))]
    #[command(after_help = examples(&[
        "detcdctl member add m4 --peer-urls https://10.0.0.4:2380 --learner",
    ]))]
    Add {
        #[arg(hide = true)]
        words: Vec<String>,
        /// Comma-separated peer URLs of the new member (required).
        #[arg(long, value_name = "URLS", default_value = "")]
        peer_urls: String,
        /// Add the member as a learner, which replicates data but does not vote until promoted.
        #[arg(long)]
        learner: bool,
    },
    /// Permanently remove a member.
    #[command(help_template = positionals(&[("<MEMBER_ID>", "Hexadecimal member ID")]))]
    #[command(after_help = examples(&["detcdctl member remove 8e9e05c52164694d"]))]
    Remove {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Update a member's peer URLs.
    #[command(help_template = positionals(&[("<MEMBER_ID>", "Hexadecimal member ID")]))]
    Update {
        #[arg(hide = true)]
        words: Vec<String>,
        /// New peer URLs, separated by commas (required).
        #[arg(long, value_name = "URLS", default_value = "")]
        peer_urls: String,
    },
    /// Promote a learner to a voting member.
    #[command(help_template = positionals(&[("<MEMBER_ID>", "Hexadecimal member ID")]))]
    Promote {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Replace this machine's stopped member with a new one, and set its old data aside.
    Rejoin(Rejoin),
}

/// Transfer leadership to another member.
#[derive(Args)]
#[command(help_template = positionals(&[("<MEMBER_ID>", "Hexadecimal ID of the new leader")]))]
pub(crate) struct MoveLeader {
    #[arg(hide = true)]
    words: Vec<String>,
}

/// Prepare the cluster for a downgrade.
#[derive(Subcommand)]
pub(crate) enum Downgrade {
    /// Check whether the cluster can be downgraded to a version.
    #[command(help_template = positionals(&[("<VERSION>", "Target version, as MAJOR.MINOR")]))]
    Validate {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Start a downgrade, allowing members that run the older version to join.
    #[command(help_template = positionals(&[("<VERSION>", "Target version, as MAJOR.MINOR")]))]
    Enable {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Cancel the current downgrade.
    Cancel,
}

fn member_id(words: Vec<String>) -> Result<u64> {
    let [word] = exactly(words, "member ID is not provided")?;
    parse_member_id(&word).map_err(|error| {
        Failure::usage(format!("bad member ID arg ({error}), expecting ID in Hex"))
            .with_bad_argument(BadArgument::MemberId)
    })
}

fn split_urls(urls: &str) -> Result<Vec<String>> {
    match urls {
        "" => Err(Failure::usage("member peer urls not provided")),
        urls => Ok(urls.split(',').map(str::to_string).collect()),
    }
}

pub(crate) async fn member(args: Members, options: &Options) -> Result<()> {
    if !matches!(args, Members::List { .. }) {
        options.output.reject(&UNSUPPORTED_FORMATS)?;
    }
    match args {
        Members::List { consistency } => list(&consistency, options).await?,
        Members::Add { words, peer_urls, learner } => {
            add(&words, &peer_urls, learner, options).await?
        }
        Members::Rejoin(args) => {
            let peer_urls = split_urls(&args.peer_urls)?;
            rejoin(args, peer_urls, options).await?;
        }
        Members::Remove { words } => {
            let id = member_id(words)?;
            let response = options.call(MemberRemoveRequest { id }).await?;
            let done = format!("Member {id:16x} removed from cluster");
            print_change(
                options,
                "MemberRemoveResponse",
                &response,
                response.header,
                &response.members,
                &done,
            );
        }
        Members::Update { words, peer_urls } => {
            let id = member_id(words)?;
            let peer_ur_ls = split_urls(&peer_urls)?;
            let response = options.call(MemberUpdateRequest { id, peer_ur_ls }).await?;
            let done = format!("Member {id:16x} updated in cluster");
            print_change(
                options,
                "MemberUpdateResponse",
                &response,
                response.header,
                &response.members,
                &done,
            );
        }
        Members::Promote { words } => {
            let id = member_id(words)?;
            let response = options.call(MemberPromoteRequest { id }).await?;
            let done = format!("Member {id:16x} promoted in cluster");
            print_change(
                options,
                "MemberPromoteResponse",
                &response,
                response.header,
                &response.members,
                &done,
            );
        }
    }
    Ok(())
}

/// Prints the response to a membership change. `name` is its protobuf type, and `done` is the
/// message for the `simple` format, to which the cluster ID is appended.
fn print_change<M: Message>(
    options: &Options,
    name: &str,
    response: &M,
    header: Option<ResponseHeader>,
    members: &[Member],
    done: &str,
) {
    if options.output.format == Format::Json && options.output.hex {
        return print(hex_json(header, None, members).as_bytes());
    }
    let cluster = header.unwrap_or_default().cluster_id;
    options.output.print(name, response, || format!("{done} {cluster:16x}\n"), |_| {});
}

/// JSON with the IDs in hexadecimal.
fn hex_json(header: Option<ResponseHeader>, added: Option<&Member>, members: &[Member]) -> String {
    let header = header.unwrap_or_default();
    let mut head = vec![
        ("cluster_id", format!("\"{:x}\"", header.cluster_id)),
        ("member_id", format!("\"{:x}\"", header.member_id)),
    ];
    if header.revision != 0 {
        head.push(("revision", header.revision.to_string()));
    }
    if header.raft_term != 0 {
        head.push(("raft_term", header.raft_term.to_string()));
    }

    let mut fields = vec![("header", json::object(&head))];
    fields.extend(added.map(|added| ("member", member_hex_json(added))));
    fields.push(("members", json::list(members.iter().map(member_hex_json))));
    format!("{}\n", json::object(&fields))
}

fn member_hex_json(member: &Member) -> String {
    // Set the ID to 0 so that the JSON encoder omits it, then prepend it in hexadecimal.
    let rest = json::message("Member", &Member { id: 0, ..member.clone() });
    let separator = if rest == "{}" { "" } else { "," };
    format!("{{\"ID\":\"{:x}\"{separator}{}", member.id, &rest[1..])
}

/// Runs `member add`, and prints the environment variables with which to start the new member.
async fn add(words: &[String], peer_urls: &str, is_learner: bool, options: &Options) -> Result<()> {
    let Some(name) = words.first() else {
        return Err(Failure::usage("member name not provided"));
    };
    if words.len() > 1 {
        let urls = words.iter().filter(|word| word.to_lowercase().starts_with("http"));
        let hints = urls.map(|url| format!(", did you mean --peer-urls={url}"));
        return Err(Failure::usage(format!("too many arguments{}", hints.collect::<String>())));
    }

    let request = MemberAddRequest { peer_ur_ls: split_urls(peer_urls)?, is_learner };
    let response = options.call(request).await?;
    let added = response.member.clone().unwrap_or_default();
    if options.output.format == Format::Json && options.output.hex {
        print(hex_json(response.header, Some(&added), &response.members).as_bytes());
        return Ok(());
    }

    // The new member has no name in the list until it has started.
    let mut initial_cluster = Vec::new();
    for member in &response.members {
        let member_name = if member.id == added.id { name } else { &member.name };
        initial_cluster.extend(member.peer_ur_ls.iter().map(|url| format!("{member_name}={url}")));
    }

    let learner = if added.is_learner { "as learner " } else { "" };
    let cluster = response.header.unwrap_or_default().cluster_id;
    let text = format!(
        "Member {:16x} added {learner}to cluster {cluster:16x}\n\nETCD_NAME={}\n\
         ETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        added.id,
        quote(name.as_bytes()),
        quote(initial_cluster.join(",").as_bytes()),
        quote(peer_urls.as_bytes()),
    );
    options.output.print("MemberAddResponse", &response, || text, |_| {});
    Ok(())
}

async fn list(consistency: &str, options: &Options) -> Result<()> {
    let linearizable = !is_serializable(consistency)?;
    let response = options.call(MemberListRequest { linearizable }).await?;

    let rows: Vec<Vec<String>> = response.members.iter().map(row).collect();
    match options.output.format {
        Format::Table => {
            let head = ["id", "status", "name", "peer addrs", "client addrs", "is learner"];
            print(table(&head, &rows).as_bytes());
        }
        Format::Json if options.output.hex => {
            print(hex_json(response.header, None, &response.members).as_bytes());
        }
        _ => {
            let text = rows.iter().map(|row| row.join(", ") + "\n").collect::<String>();
            options.output.print(
                "MemberListResponse",
                &response,
                || text,
                |fields| {
                    fields.header(response.header.as_ref());
                    for member in &response.members {
                        member_fields(fields, member);
                    }
                },
            );
        }
    }
    Ok(())
}

fn member_fields(fields: &mut Fields, member: &Member) {
    fields.id("ID", member.id);
    fields.quoted("Name", member.name.as_bytes());
    for url in &member.peer_ur_ls {
        fields.quoted("PeerURL", url.as_bytes());
    }
    for url in &member.client_ur_ls {
        fields.quoted("ClientURL", url.as_bytes());
    }
    fields.line("IsLearner", member.is_learner);
    fields.end();
}

fn row(member: &Member) -> Vec<String> {
    vec![
        format!("{:x}", member.id),
        if member.name.is_empty() { "unstarted" } else { "started" }.to_string(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

pub(crate) async fn move_leader(args: MoveLeader, options: &Options) -> Result<()> {
    options.output.reject(&UNSUPPORTED_FORMATS)?;
    let [target] = exactly(args.words, "move-leader command needs 1 argument")?;
    let target_id = parse_member_id(&target).map_err(|error| Failure::usage(error.to_string()))?;

    // Only the leader accepts the request, so look for it among the endpoints.
    for address in &options.client.endpoints {
        let mut client = options.connect_to(address).await?;
        let status = client.call(StatusRequest {}).await?;
        if status.header.is_none_or(|header| header.member_id != status.leader) {
            continue;
        }

        let response = client.call(MoveLeaderRequest { target_id }).await?;
        let leader = status.leader;
        let text = format!("Leadership transferred from {leader:x} to {target_id:x}\n");
        options.output.print("MoveLeaderResponse", &response, || text, |_| {});
        return Ok(());
    }

    let endpoints = options.client.endpoints.join(" ");
    Err(Failure::usage(format!("no leader endpoint given at [{endpoints}]"))
        .with_bad_argument(BadArgument::NoLeaderEndpoint))
}

fn target_version(words: &[String]) -> Result<String> {
    match words {
        [] => Err(Failure::usage("TARGET_VERSION not provided")),
        [version] if version.is_empty() => Err(Failure::usage("target version not provided")),
        [version] => Ok(version.clone()),
        _ => Err(Failure::usage("too many arguments")),
    }
}

pub(crate) async fn downgrade(args: Downgrade, options: &Options) -> Result<()> {
    options.output.reject(&UNSUPPORTED_FORMATS)?;
    let (action, version) = match args {
        Downgrade::Validate { words } => (DowngradeAction::Validate, target_version(&words)?),
        Downgrade::Enable { words } => (DowngradeAction::Enable, target_version(&words)?),
        Downgrade::Cancel => (DowngradeAction::Cancel, String::new()),
    };

    let request = DowngradeRequest { action: action.into(), version };
    let response = options.call(request).await?;

    let name = action.as_str_name().to_lowercase();
    let version = &response.version;
    let text = format!("Downgrade {name} success, cluster version {version}\n");
    options.output.print("DowngradeResponse", &response, || text, |_| {});
    Ok(())
}
