//! `snapshot status`, `snapshot restore` and `hashkv`: commands for the files of backups, which
//! `detcdctl` and `detcdutl` both have.

pub mod table;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use detcd_config::settings::parse_cluster;
use detcd_config::url::Url;
use detcd_env::disk::Disk;
use detcd_env::real_disk::RealDisk;
use detcd_storage::restore::initial_cluster;
use detcd_storage::restore::{BackupFile, BackupStatus, RestoreOptions, restore};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use table::{size, table};

fn file() -> Arg {
    Arg::new("file").required(true).value_name("FILE").help("The backup")
}

/// The form of the output, for all commands.
pub fn format_arg() -> Arg {
    Arg::new("write-out")
        .short('w')
        .long("write-out")
        .global(true)
        .default_value("simple")
        .value_parser(["simple", "fields", "json", "table"])
        .help("How to print")
}

pub fn status_command() -> Command {
    Command::new("status").about("Prints the hash, revision, keys and size of a backup").arg(file())
}

pub fn hashkv_command() -> Command {
    Command::new("hashkv")
        .about("Prints the hash of a backup's keys, as `etcdctl endpoint hashkv` does")
        .arg(file())
        .arg(
            Arg::new("rev")
                .long("rev")
                .default_value("0")
                .value_parser(value_parser!(i64))
                .help("The revision up to which keys count; 0 for the last"),
        )
}

pub fn restore_command() -> Command {
    let text = |name: &'static str, default: &'static str, help: &'static str| {
        Arg::new(name).long(name).default_value(default).help(help)
    };
    let flag = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
    };
    Command::new("restore")
        .about("Makes a member's data directory from a backup of detcd or of etcd 3.4 or later")
        .arg(file())
        .arg(text("name", "default", "The name of this member"))
        .arg(text(
            "initial-cluster",
            "default=http://localhost:2380",
            "All members of the new cluster",
        ))
        .arg(text(
            "initial-cluster-token",
            "etcd-cluster",
            "Part of the ids of the new cluster; restoring one backup twice needs a new token",
        ))
        .arg(text(
            "initial-advertise-peer-urls",
            "http://localhost:2380",
            "URLs at which the other members reach this one",
        ))
        .arg(
            Arg::new("data-dir")
                .long("data-dir")
                .value_parser(value_parser!(PathBuf))
                .help("The directory to make; <name>.etcd if it is not given"),
        )
        .arg(
            Arg::new("wal-dir")
                .long("wal-dir")
                .value_parser(value_parser!(PathBuf))
                .help("A separate directory for the log; <data-dir>/member/wal if not given"),
        )
        .arg(flag(
            "skip-hash-check",
            "Accept a file without a checksum, copied from a data directory",
        ))
        .arg(
            Arg::new("bump-revision")
                .long("bump-revision")
                .default_value("0")
                .value_parser(value_parser!(u64))
                .help("Raise the revision by this number, so that no client has seen a later one"),
        )
        .arg(flag("mark-compacted", "Compact at the raised revision (goes with --bump-revision)"))
        .arg(Arg::new("initial-memory-map-size").long("initial-memory-map-size").hide(true))
}

pub fn print_status(args: &ArgMatches, format: &str) -> Result<(), String> {
    let backup = BackupFile::open(&RealDisk::default(), path(args), true)?;
    let BackupStatus { hash, revision, total_key, total_size } = backup.status()?;
    let row = [format!("{hash:x}"), revision.to_string(), total_key.to_string(), size(total_size)];
    match format {
        "json" => println!(
            "{{\"hash\":{hash},\"revision\":{revision},\"totalKey\":{total_key},\
             \"totalSize\":{total_size}}}"
        ),
        "fields" => println!(
            "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {total_key}\n\
             \"Size\" : {total_size}"
        ),
        "table" => {
            print!("{}", table(&["hash", "revision", "total keys", "total size"], &[row.to_vec()]))
        }
        _ => println!("{}", row.join(", ")),
    }
    Ok(())
}

pub fn print_hash(args: &ArgMatches, format: &str) -> Result<(), String> {
    let backup = BackupFile::open(&RealDisk::default(), path(args), true)?;
    let revision = *args.get_one::<i64>("rev").expect("it has a default");
    let hashed = backup.store()?.hash_kv(revision);
    let (hash, compacted, revision) =
        hashed.map_err(|error| format!("revision {revision}: {error}"))?;
    match format {
        "json" => println!(
            "{{\"hash\":{hash},\"hashRevision\":{revision},\"compactRevision\":{compacted}}}"
        ),
        "fields" => println!(
            "\"Hash\" : {hash}\n\"Hash revision\" : {revision}\n\"Compact revision\" : {compacted}"
        ),
        "table" => {
            let row = vec![hash.to_string(), revision.to_string(), compacted.to_string()];
            print!("{}", table(&["hash", "hash revision", "compact revision"], &[row]));
        }
        _ => println!("{hash}, {revision}, {compacted}"),
    }
    Ok(())
}

fn path(args: &ArgMatches) -> &Path {
    Path::new(args.get_one::<String>("file").expect("it is required"))
}

pub fn block_on<T>(work: impl Future<Output = T>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Ok(runtime.map_err(|error| format!("cannot start: {error}"))?.block_on(work))
}

pub fn restore_member(args: &ArgMatches) -> Result<(), String> {
    let text = |name: &str| args.get_one::<String>(name).expect("it has a default").clone();
    let bump = *args.get_one::<u64>("bump-revision").expect("it has a default");
    if (bump > 0) != args.get_flag("mark-compacted") {
        return Err(
            "--mark-compacted required if --bump-revision is set, and disallowed otherwise"
                .to_string(),
        );
    }
    let name = text("name");
    let data_dir = args.get_one::<PathBuf>("data-dir").cloned();
    let data_dir = data_dir.unwrap_or_else(|| PathBuf::from(format!("{name}.etcd")));
    let wal_dir = args.get_one::<PathBuf>("wal-dir").map(std::path::absolute).transpose();
    let wal_dir = wal_dir.map_err(|error| format!("--wal-dir: {error}"))?;
    let urls = text("initial-advertise-peer-urls");
    let urls = urls.split(',').map(|url| Url::parse(url).map(|url| url.text));
    let urls = urls.collect::<Result<Vec<_>, _>>();
    let options = RestoreOptions {
        name,
        initial_cluster: parse_cluster(&text("initial-cluster"))?,
        initial_cluster_token: text("initial-cluster-token"),
        initial_advertise_peer_urls: urls
            .map_err(|error| format!("--initial-advertise-peer-urls: {error}"))?,
        data_dir,
        wal_dir,
        skip_hash_check: args.get_flag("skip-hash-check"),
        bump_revision: (bump > 0).then_some(bump),
    };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
    let backup = BackupFile::open(&*disk, path(args), options.skip_hash_check)?;
    let made = block_on(restore(disk, &backup, &options))??;
    println!(
        "restored {} records up to revision {} (compacted: {}) as member {:x} of cluster {:x} \
         in {}",
        made.records,
        made.revision,
        made.compact_revision,
        made.member_id,
        made.cluster_id,
        options.data_dir.display()
    );
    advise(&backup, &options);
    Ok(())
}

/// Says what else it takes to get one new cluster.
fn advise(backup: &BackupFile, options: &RestoreOptions) {
    if options.initial_cluster.len() > 1 {
        eprintln!(
            "Restore the same file on all members before you start any. Each must print the same \
             cluster id."
        );
    }
    // The old members only serve this hint, so a list that can't be read does no harm.
    let old = backup.voters().unwrap_or_default();
    let mut old_urls = old.iter().flat_map(|member| &member.peer_urls);
    let was_member = old_urls.any(|url| options.initial_advertise_peer_urls.contains(url));
    if was_member && old.len() > options.initial_cluster.len() {
        eprintln!(
            "Warning: --initial-cluster names {} of the {} members in the backup. The others will \
             not be part of this cluster. For all of them, use --initial-cluster {}",
            options.initial_cluster.len(),
            old.len(),
            initial_cluster(&old)
        );
    }
    eprintln!(
        "If a cluster has already run from this backup, restore it with a new \
         --initial-cluster-token. Otherwise clients take the two for one."
    );
}
