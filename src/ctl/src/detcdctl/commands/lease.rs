//! `lease`: grants, renews and inspects leases.

use crate::detcdctl::args::{exactly, parse_decimal, parse_lease_id};
use crate::detcdctl::failure::cause::BadArgument;
use crate::detcdctl::failure::{BAD_CONNECTION, ERROR, Failure, Result};
use crate::detcdctl::hint;
use crate::detcdctl::options::{NEVER, Options};
use crate::detcdctl::output::background::{
    BackgroundWriter, FLUSH_TIMEOUT, flush_timeout_after_loss,
};
use crate::detcdctl::output::{Format, Output, json, print};
use crate::help::{examples, positionals};
use clap::Subcommand;
use detcd_client::{Client, Config, Error, Session};
use detcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
};
use detcd_proto::{LeaseId, to_status};
use futures::future::join;
use std::time::Duration;

/// Manage leases, which delete their keys on expiry.
#[derive(Subcommand)]
pub(crate) enum Lease {
    /// Create a lease.
    #[command(help_template = positionals(&[("<TTL>", "Time to live, in seconds")]))]
    #[command(after_help = examples(&["detcdctl lease grant 60"]))]
    Grant {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Revoke a lease and delete its keys.
    #[command(help_template = positionals(&[("<LEASE_ID>", "Hexadecimal lease ID")]))]
    Revoke {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Show a lease's remaining time to live (TTL).
    #[command(help_template = positionals(&[("<LEASE_ID>", "Hexadecimal lease ID")]))]
    Timetolive {
        #[arg(hide = true)]
        words: Vec<String>,
        /// Also list the attached keys.
        #[arg(long)]
        keys: bool,
    },
    /// List all leases.
    List,
    /// Keep renewing a lease until interrupted.
    #[command(help_template = positionals(&[("<LEASE_ID>", "Hexadecimal lease ID")]))]
    KeepAlive {
        #[arg(hide = true)]
        words: Vec<String>,
        /// Renew the lease once and exit.
        #[arg(long)]
        once: bool,
    },
}

/// Parses the single argument as a hexadecimal lease ID. `missing` is the error message for a wrong
/// number of arguments.
fn id(words: Vec<String>, missing: &str) -> Result<i64> {
    let [text] = exactly(words, missing)?;
    parse_lease_id(&text).map_err(|error| {
        Failure::usage(format!("bad lease ID arg ({error}), expecting ID in Hex"))
            .with_bad_argument(BadArgument::LeaseId)
    })
}

/// Gives an error the exit code for a bad connection, as etcdctl does for any failure of `lease
/// timetolive`, `list` and `keep-alive --once`.
fn bad_connection(error: Error) -> Failure {
    Failure::from(error).with_code(BAD_CONNECTION)
}

/// Adds etcdctl's context to a failed request. An invalid option or a failed login gets none.
fn failed_to(verb: &str, failure: Failure) -> Failure {
    if failure.code != ERROR {
        return failure;
    }
    failure.with_context(&format!("failed to {verb} lease ({{}})"))
}

/// A JSON object with the fields of the header at its top level, as etcdctl prints for leases.
fn flat_json(header: Option<&ResponseHeader>, fields: &[(&str, String)]) -> String {
    let header = json::header_fields(header);
    let fields = json::object(fields);
    let separator = if header.is_empty() { "" } else { "," };
    format!("{{{header}{separator}{}\n", &fields[1..])
}

pub(crate) async fn run(args: Lease, options: &Options) -> Result<()> {
    options.output.reject_table()?;
    match args {
        Lease::Grant { words } => grant(words, options).await,
        Lease::Revoke { words } => revoke(words, options).await,
        Lease::Timetolive { words, keys } => time_to_live(words, keys, options).await,
        Lease::List => list(options).await,
        Lease::KeepAlive { words, once } => keep_alive(words, once, options).await,
    }
}

async fn grant(words: Vec<String>, options: &Options) -> Result<()> {
    let [ttl] = exactly(words, "lease grant command needs TTL argument")?;
    let ttl = parse_decimal(&ttl).map_err(|error| Failure::usage(format!("bad TTL ({error})")))?;
    let response = options.call(LeaseGrantRequest { ttl, id: 0 }).await;
    let response = response.map_err(|failure| failed_to("grant", failure))?;

    if options.output.format == Format::Json {
        let fields = [
            ("ID", response.id.to_string()),
            ("TTL", response.ttl.to_string()),
            ("Error", json::string(&response.error)),
        ];
        print(flat_json(response.header.as_ref(), &fields).as_bytes());
        return Ok(());
    }

    let text = format!("lease {:016x} granted with TTL({}s)\n", LeaseId(response.id), response.ttl);
    options.output.print(
        "LeaseGrantResponse",
        &response,
        || text,
        |fields| {
            fields.header(response.header.as_ref());
            fields.lease("ID", response.id);
            fields.line("TTL", response.ttl);
        },
    );
    Ok(())
}

async fn revoke(words: Vec<String>, options: &Options) -> Result<()> {
    let id = id(words, "lease revoke command needs 1 argument")?;
    let response = options.call(LeaseRevokeRequest { id }).await;
    let response = response.map_err(|failure| failed_to("revoke", failure))?;

    let text = format!("lease {:016x} revoked\n", LeaseId(id));
    options.output.print(
        "LeaseRevokeResponse",
        &response,
        || text,
        |fields| fields.header(response.header.as_ref()),
    );
    Ok(())
}

async fn time_to_live(words: Vec<String>, keys: bool, options: &Options) -> Result<()> {
    let id = id(words, "lease timetolive command needs lease ID as argument")?;
    let mut client = options.connect().await?;
    let request = LeaseTimeToLiveRequest { id, keys };
    let response = client.call(request).await.map_err(bad_connection)?;

    if options.output.format == Format::Json {
        let keys = json::list(response.keys.iter().map(|key| json::base64(key)));
        let fields = [
            ("id", response.id.to_string()),
            ("ttl", response.ttl.to_string()),
            ("granted-ttl", response.granted_ttl.to_string()),
            ("keys", if response.keys.is_empty() { "null".to_string() } else { keys }),
        ];
        print(flat_json(response.header.as_ref(), &fields).as_bytes());
        return Ok(());
    }

    let text = time_to_live_text(&response, keys);
    options.output.print(
        "LeaseTimeToLiveResponse",
        &response,
        || text,
        |fields| {
            fields.header(response.header.as_ref());
            fields.lease("ID", response.id);
            fields.line("TTL", response.ttl);
            fields.line("GrantedTTL", response.granted_ttl);
            for key in &response.keys {
                fields.quoted("Key", key);
            }
        },
    );
    Ok(())
}

fn time_to_live_text(response: &LeaseTimeToLiveResponse, with_keys: bool) -> Vec<u8> {
    if response.granted_ttl == 0 && response.ttl == -1 {
        return format!("lease {:016x} already expired\n", LeaseId(response.id)).into_bytes();
    }

    let mut text = format!(
        "lease {:016x} granted with TTL({}s), remaining({}s)",
        LeaseId(response.id),
        response.granted_ttl,
        response.ttl
    )
    .into_bytes();
    if with_keys {
        let keys = response.keys.join(&b' ');
        text.extend([b", attached keys([", &keys[..], b"])"].concat());
    }
    text.push(b'\n');
    text
}

async fn list(options: &Options) -> Result<()> {
    let mut client = options.connect().await?;
    let response = client.call(LeaseLeasesRequest {}).await.map_err(bad_connection)?;

    if options.output.format == Format::Json {
        let leases = response.leases.iter();
        let leases = leases.map(|lease| json::object(&[("id", lease.id.to_string())]));
        let fields = [("leases", json::list(leases))];
        print(flat_json(response.header.as_ref(), &fields).as_bytes());
        return Ok(());
    }

    let mut text = format!("found {} leases\n", response.leases.len());
    for lease in &response.leases {
        text += &format!("{:016x}\n", LeaseId(lease.id));
    }
    options.output.print(
        "LeaseLeasesResponse",
        &response,
        || text,
        |fields| {
            fields.header(response.header.as_ref());
            for lease in &response.leases {
                fields.lease("ID", lease.id);
            }
        },
    );
    Ok(())
}

async fn keep_alive(words: Vec<String>, once: bool, options: &Options) -> Result<()> {
    let id = id(words, "lease keep-alive command needs lease ID as argument")?;
    let output = options.output;
    if once {
        let mut client = options.connect().await?;
        let Some(response) = client.renew_lease(id).await.map_err(bad_connection)? else {
            return Err(bad_connection(to_status(detcd_proto::Error::LeaseNotFound).into()));
        };
        print(&render_renewal(output, &response));
        return Ok(());
    }

    let stdout = BackgroundWriter::stdout();
    let stderr = BackgroundWriter::stderr();
    let first_timeout = first_renewal_timeout(options.client.dial_timeout);
    let config = Config { command_timeout: first_timeout, ..options.session_config(&stderr) };
    let mut flush_timeout = FLUSH_TIMEOUT;
    let is_gone = match Client::connect(config).await {
        Ok(client) => {
            let mut session = Session::resume(client, id, first_timeout);
            while let Some(response) = session.next_renewal().await {
                stdout.write(render_renewal(output, &response));
                flush_timeout = flush_timeout_after_loss(&session);
            }
            session.is_gone()
        }
        Err(Error::Timeout) => false,
        Err(error) => return Err(error.into()),
    };

    // Only a member can tell that the lease has expired. After a timeout, it may still exist.
    let lease = format!("lease {:016x}", LeaseId(id));
    if is_gone {
        flush_timeout = FLUSH_TIMEOUT;
        if output.format == Format::Simple {
            stdout.write(format!("{lease} expired or revoked.\n"));
        }
    } else {
        let failure = Failure::of(format!("{lease} was not renewed in time, and may expire"));
        stderr.write(hint::describe(&failure) + "\n");
    }

    join(stdout.flush(flush_timeout), stderr.flush(flush_timeout)).await;
    if is_gone { Ok(()) } else { Err(Failure::new(BAD_CONNECTION, "").explained()) }
}

/// How long to wait for the first renewal, before which the TTL is unknown. The rule is that of
/// clientv3's `NewLease`.
fn first_renewal_timeout(dial_timeout: Duration) -> Duration {
    if dial_timeout == NEVER {
        Duration::from_secs(5)
    } else {
        dial_timeout + Duration::from_secs(1)
    }
}

fn render_renewal(output: Output, response: &LeaseKeepAliveResponse) -> Vec<u8> {
    if output.format == Format::Json {
        let fields = [("ID", response.id.to_string()), ("TTL", response.ttl.to_string())];
        return flat_json(response.header.as_ref(), &fields).into_bytes();
    }

    let text =
        format!("lease {:016x} keepalived with TTL({})\n", LeaseId(response.id), response.ttl);
    output.render(
        "LeaseKeepAliveResponse",
        response,
        || text,
        |fields| {
            fields.header(response.header.as_ref());
            fields.lease("ID", response.id);
            fields.line("TTL", response.ttl);
        },
    )
}
