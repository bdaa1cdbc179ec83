//! `doctor`: what is wrong with a cluster, the worst first, each with its remedy and the page of
//! the documentation about it.

use crate::detcdctl::args::exactly;
use crate::detcdctl::diagnosis::diagnose;
use crate::detcdctl::failure::{BAD_CONNECTION, ERROR, Failure, Result};
use crate::detcdctl::finding::{Finding, Severity};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::{Format, json};
use crate::detcdctl::peer_port::open_to_clients;
use crate::detcdctl::probe::{Seen, look};
use clap::Args;
use detcd_client::Client;
use detcd_proto::etcdserverpb::AuthStatusRequest;
use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::time::{SystemTime, UNIX_EPOCH};

/// Says what is wrong with the cluster, and what to do.
#[derive(Args)]
#[command(
    after_help = "Exits with 1 if something needs help now, and with 2 if it can't see the cluster."
)]
pub(crate) struct Doctor {
    #[arg(hide = true)]
    words: Vec<String>,
}

pub(crate) async fn doctor(args: Doctor, options: &Options) -> Result<()> {
    let [] = exactly(args.words, "doctor takes no arguments: name the members with --endpoints")?;
    let forms = [Format::Table, Format::Fields, Format::Protobuf];
    options.output.refuse(&forms)?;
    let seen = look(options).await?;
    let mut needs_login = None;
    // This call needs a leader.
    for one in seen.iter().filter(|one| one.responses.is_ok() && one.has_leader() == Some(true)) {
        let Ok(mut client) = Client::connect_once(options.client.with_endpoint(&one.address)).await
        else {
            continue;
        };
        needs_login = client.call(AuthStatusRequest {}).await.ok().map(|auth| auth.enabled);
        break;
    }
    // This connection shows a certificate, so others may need one too.
    let needs_login = needs_login.filter(|needs| *needs || options.client.cert.is_empty());
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |now| now.as_secs_f64());
    let mut findings = diagnose(&seen, needs_login, now);
    let is_guarded = needs_login == Some(true) || !options.client.cert.is_empty();
    findings.extend(open_to_clients(&seen, options, is_guarded).await);
    findings.sort_by_key(|finding| finding.severity);
    if options.output.format == Format::Json {
        let all = findings.iter().map(|finding| {
            json::object(&[
                ("severity", json::string(&format!("{:?}", finding.severity).to_lowercase())),
                ("what", json::string(&finding.what)),
                ("cure", json::string(finding.remedy)),
                ("page", json::string(finding.page)),
            ])
        });
        println!("{}", json::list(all));
    } else {
        print(&seen, &findings);
    }
    match findings.first() {
        Some(worst) if worst.severity == Severity::Broken => {
            Err(Failure::new(ERROR, "").explained())
        }
        Some(worst) if worst.severity == Severity::Unknown => {
            Err(Failure::new(BAD_CONNECTION, "").explained())
        }
        _ => Ok(()),
    }
}

fn print(seen: &[Seen], findings: &[Finding]) {
    let is_seen = std::io::stdout().is_terminal();
    let paint = |code: &str, text: &str| match is_seen {
        true => format!("\x1b[{code}m{text}\x1b[0m"),
        false => text.to_string(),
    };
    let responding = seen.iter().filter(|one| one.responds()).count();
    let are_members = seen.iter().all(|one| one.member.is_some());
    let noun = if are_members { "members" } else { "endpoints" };
    println!("{responding} of {} {noun} respond.", seen.len());
    let versions: BTreeSet<&str> = seen.iter().filter_map(|one| one.version.as_deref()).collect();
    if !versions.is_empty() {
        println!("They run detcd {}.", Vec::from_iter(versions).join(" and "));
    }
    if findings.is_empty() {
        println!("{}", paint("32", "Nothing is wrong."));
    }
    for finding in findings {
        let title = match finding.severity {
            Severity::Broken => paint("1;31", "BROKEN "),
            Severity::Unknown => paint("1;35", "UNKNOWN"),
            Severity::Warning => paint("1;33", "WARNING"),
            Severity::Advice => paint("1;36", "ADVICE "),
        };
        println!("\n{title}  {}", finding.what);
        println!("         {}", finding.remedy);
        println!("         {}", paint("2", finding.page));
    }
}
