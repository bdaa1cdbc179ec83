//! `migrate files`: writes one node's files for each step of the switch
//! (`docs/tutorials/switch-kubeadm.md`, `docs/tutorials/switch-patroni.md`).
//!
//! `pod` or `service` reads etcd's settings, and `plan` derives detcd's flags from them. The same
//! two modules turn the plan into a `bundle` of files. Nothing is written before all are complete.

mod bundle;
mod error;
mod etcd;
mod plan;
mod pod;
mod service;

use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::Options;
use bundle::shell_word;
use detcd_client::{Client, Config};
use detcd_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use error::Error;
use etcd::{Etcd, Flags};
use plan::{Plan, Reached};
use pod::Pod;
use service::Service;
use std::fs;
use std::path::{self, Component, Path};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The directory to create for the files.
    #[arg(long, value_name = "DIR")]
    out: String,
    /// etcd's static pod, where the kubelet reads it.
    #[arg(long, value_name = "FILE")]
    manifest: Option<String>,
    /// detcd's image, with --manifest.
    #[arg(long)]
    image: Option<String>,
    /// etcd's running systemd service, instead of --manifest.
    #[arg(long, value_name = "NAME")]
    unit: Option<String>,
    /// Path of the detcd binary, with --unit.
    #[arg(long, value_name = "FILE", default_value = "/usr/bin/detcd")]
    program: String,
    /// detcd's data directory, also after the migration. Default: detcd/ in the pod's data
    /// directory, or /var/lib/detcd-NAME.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// A user of etcd with the role root, if authentication is on.
    #[arg(long, value_name = "NAME", requires = "follow_password_file")]
    follow_user: Option<String>,
    /// A file with that user's password. detcd must be allowed to read it.
    #[arg(long, value_name = "FILE", requires = "follow_user")]
    follow_password_file: Option<String>,
}

/// Runs `migrate files` for a static pod or a systemd service, and prints the instructions.
pub(crate) async fn run(args: Args, options: &Options) -> Result<()> {
    let plan;
    let bundle = match (&args.manifest, &args.image, &args.unit) {
        (Some(manifest), Some(image), None) => {
            let pod = Pod::read(absolute(manifest)?, image.clone())?;

            // Inside etcd's directory, the data is on etcd's disk, and `kubeadm reset` removes it.
            let default_dir = pod.etcd_dir.join("detcd").display().to_string();
            let data_dir = data_dir(&args, default_dir, &pod.etcd_dir)?;

            let mut all_credentials = pod.default_credentials();
            all_credentials.extend(credentials(&args, options)?);
            plan = make_plan(&pod.etcd, &all_credentials, &data_dir, options).await?;
            pod.bundle(&plan)?
        }
        (None, None, Some(unit)) => {
            fs::metadata(&args.program).map_err(Error::at(&args.program))?;
            let service = Service::read(unit, absolute(&args.program)?)?;

            // Not in etcd's directory, which may be removed together with etcd's package.
            let default_dir = format!("/var/lib/detcd-{}", service.etcd.config.name);
            let data_dir = data_dir(&args, default_dir, &service.etcd_dir)?;

            let credentials = credentials(&args, options)?;
            plan = make_plan(&service.etcd, &credentials, &data_dir, options).await?;
            service.bundle(&plan)?
        }
        _ => return Err(Failure::misuse("give either --manifest and --image, or --unit")),
    };

    let directory = absolute(&args.out)?;
    bundle.write(Path::new(&directory), &plan)?;
    print!(
        include_str!("instructions.txt"),
        name = plan.last["name"],
        data_dir = plan.last["data-dir"],
        url = shell_word(&plan.public_url),
        dir = shell_word(&directory),
    );
    Ok(())
}

fn absolute(path: &str) -> Result<String> {
    Ok(path::absolute(path).map_err(Error::at(path))?.display().to_string())
}

/// Chooses detcd's data directory. It must be absolute, must not contain `etcd_dir`, and must not
/// be inside etcd's directory `member`.
fn data_dir(args: &Args, default: String, etcd_dir: &Path) -> Result<String> {
    let chosen = args.data_dir.clone().unwrap_or(default);
    let path = Path::new(&chosen);

    let is_relative = path.is_relative() || path.components().any(|it| it == Component::ParentDir);
    if is_relative || etcd_dir.starts_with(path) || path.starts_with(etcd_dir.join("member")) {
        return Err(Error::DataDir(chosen).into());
    }
    Ok(chosen)
}

/// The flags with which detcd signs in to etcd: the certificates of this command, and a user.
fn credentials(args: &Args, options: &Options) -> Result<Flags> {
    let client = &options.client;
    let mut flags = Flags::new();
    if let Some(user) = &args.follow_user {
        flags.insert("follow-user", user.clone());
    } else if !client.user.is_empty() || !client.token.is_empty() {
        let text = "detcd must sign in too: give --follow-user and --follow-password-file";
        return Err(Failure::misuse(text));
    }

    for (flag, path) in [
        ("follow-trusted-ca-file", client.cacert.as_str()),
        ("follow-cert-file", &client.cert),
        ("follow-key-file", &client.key),
        ("follow-password-file", args.follow_password_file.as_deref().unwrap_or_default()),
    ] {
        if !path.is_empty() {
            flags.insert(flag, absolute(path)?);
        }
    }
    Ok(flags)
}

/// Gets the member list from this node's etcd, and derives the plan. It connects with detcd's
/// credentials, so that a wrong certificate or password fails now.
async fn make_plan(
    etcd: &Etcd,
    credentials: &Flags,
    data_dir: &str,
    options: &Options,
) -> Result<Plan> {
    for warning in &etcd.warnings {
        eprintln!("Warning: {warning}");
    }

    let mut config = Config {
        cacert: credentials.get("follow-trusted-ca-file").cloned().unwrap_or_default(),
        cert: credentials.get("follow-cert-file").cloned().unwrap_or_default(),
        key: credentials.get("follow-key-file").cloned().unwrap_or_default(),
        user: credentials.get("follow-user").cloned().unwrap_or_default(),
        insecure_skip_tls_verify: false,
        ..options.client.clone()
    };
    if let Some(path) = credentials.get("follow-password-file") {
        let password = fs::read_to_string(path).map_err(Error::at(path))?;
        config.password = password.trim_end_matches(['\r', '\n']).to_string();
    }

    let mut failures = String::from("can't ask this node's etcd for its members");
    for url in etcd.local_urls() {
        match list_members(config.with_endpoint(&url.text)).await {
            Ok(list) => return Ok(Plan::new(etcd, &Reached { url, list }, credentials, data_dir)?),
            Err(failure) => failures += &format!("\n  {}: {}", url.text, failure.text),
        }
    }
    Err(Failure::of(failures).explained())
}

async fn list_members(config: Config) -> Result<MemberListResponse> {
    let mut client = Client::connect_once(config).await?;
    Ok(client.call_without_failover(MemberListRequest { linearizable: true }).await?)
}
