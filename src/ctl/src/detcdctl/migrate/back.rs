//! `migrate back --snapshot`: returns to the source cluster by restoring it from a backup of this
//! one (the "slow way back"). It needs only a quorum of this cluster.
//!
//! One entry ends this cluster's service for good. So a backup that is taken after it has every
//! write that was or will ever be acknowledged. The operator restores the source from that.

use crate::detcdctl::backup;
use crate::detcdctl::commands::snapshot;
use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::migrate::rpc::ask;
use crate::detcdctl::migrate::steps::ARCHIVER_STEP;
use crate::detcdctl::options::Options;
use crate::detcdctl::partial_file::PartialFile;
use detcd_client::Client;
use detcd_proto::raftpb::{MigrateResponse, MigrationCommand, MigrationPhase, SourceMember};
use std::path::Path;

/// The `--bump-revision` for restoring the source. The source may be unreachable and have later
/// writes, so the margin must be large. etcd's manual suggests this number.
const REVISION_MARGIN: i64 = 1_000_000_000;
const REPEAT: &str = "{}. This cluster may have stopped serving already, and nothing is lost: \
                      repeat the command";

/// Retires this cluster (it stops serving for good), writes its final backup to `path`, and prints
/// how to restore the source cluster from it.
pub(crate) async fn run(path: &Path, options: &Options) -> Result<()> {
    let mut client = options.connect().await?;
    let mut status = ask(&mut client, MigrationCommand::NoCommand).await?;
    let phase = status.state.as_ref().map(|state| state.phase());
    if phase == Some(MigrationPhase::Following) {
        return Err(Failure::of("the source serves already, so there is nothing to restore")
            .because(Cause::Migration));
    }

    // `file_name` ignores a trailing `/` or `/.`, so compare it with the end of the path.
    let path_bytes = path.as_os_str().as_encoded_bytes();
    let names_file =
        path.file_name().is_some_and(|name| path_bytes.ends_with(name.as_encoded_bytes()));
    if !names_file {
        return Err(Failure::of(format!("{} names a directory: name a new file", path.display())));
    }
    if path.exists() {
        return Err(Failure::of(format!("{} exists: name a new file", path.display())));
    }

    if phase != Some(MigrationPhase::Retired) {
        // Retiring can't be undone, so first make sure that a backup fits on the disk.
        println!("Trying a backup, while this cluster still serves.");
        let trial = write_backup(&mut client, path).await;
        drop(trial.map_err(|failure| failure.within("{}. Nothing was changed"))?);

        let retired = ask(&mut client, MigrationCommand::Retire).await;
        status = retired.map_err(|failure| failure.within(REPEAT))?;
    }
    println!("This cluster serves no more. Clients wait until the source is restored.");
    if phase == Some(MigrationPhase::Retired) {
        println!("If you have restored it before, do NOT repeat that: it has newer data by now.");
    }

    // This member has reported the phase Retired, so its backup has every acknowledged write.
    let written = write_backup(&mut client, path).await;
    let (file, checked) = written.map_err(|failure| failure.within(REPEAT))?;
    let revision = checked.revision;
    if revision != status.revision {
        let text = format!("the backup has revision {revision}, and not {}", status.revision);
        return Err(Failure::of(text).within(REPEAT));
    }
    file.publish().map_err(|error| Failure::from(error).within(REPEAT))?;

    println!("{}: {checked}\n", path.display());
    print!("{}", instructions(path, &status));
    println!("{ARCHIVER_STEP}");
    Ok(())
}

/// Downloads and checks a backup. The file is not published yet.
async fn write_backup(client: &mut Client, path: &Path) -> Result<(PartialFile, backup::Checked)> {
    let mut file = PartialFile::create(path)?;
    snapshot::write(client, &mut file).await?;
    let checked = backup::check(client, file.path()).await?;
    Ok((file, checked))
}

/// The commands that restore the source. Each member must get the same token and revision, so these
/// depend only on the replicated state.
fn instructions(path: &Path, status: &MigrateResponse) -> String {
    let nonce = status.state.as_ref().map_or(0, |state| state.nonce);
    let token = format!("back-{nonce:x}-{}", status.revision);
    let file = path.display();

    let mut text = format!(
        "1. Stop detcd and etcd on all nodes, and keep their data. Copy {file} to each node.\n\
         2. Restore it on each node. DIR is etcd's --data-dir. If etcd has a --wal-dir, move the \
         files in it aside, and add that flag.\n"
    );
    let mut members = status.source_members.clone();
    if members.is_empty() {
        text += "   The old etcd does not respond: take names and peer URLs from its settings.\n";
        members.extend((1..=3).map(|number| SourceMember {
            name: format!("NAME{number}"),
            peer_urls: vec![format!("PEER_URL{number}")],
            ..SourceMember::default()
        }));
    }

    let cluster = members.iter().flat_map(|member| {
        member.peer_urls.iter().map(move |url| format!("{}={url}", member.name))
    });
    let cluster = cluster.collect::<Vec<_>>().join(",");
    for SourceMember { name, peer_urls, .. } in &members {
        let urls = peer_urls.join(",");
        text += &format!(
            "\n   On {name}:\n   \
             etcdutl snapshot restore {file} --data-dir=DIR/{token} --name={name} \
             --initial-advertise-peer-urls={urls} --initial-cluster={cluster} \
             --initial-cluster-token={token} --bump-revision={REVISION_MARGIN} --mark-compacted \
             && {{ [ ! -e DIR/member ] || mv -T DIR/member DIR/before-{token}; }} \
             && mv -T DIR/{token}/member DIR/member && chown -R --reference=DIR DIR/member\n"
        );
    }

    text += "\n3. Only when that has succeeded on all nodes, start etcd with its original \
             settings. Clients list their keys again.\n\
             4. Run `etcdctl alarm disarm`, because the backup has this cluster's alarms. If \
             etcd had learners, add them again.\n\n\
             docs/runbooks/switch.md has these steps for the files of `migrate files`.\n";
    text
}
