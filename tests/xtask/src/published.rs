//! Makes a release of unoptimised binaries and uses its files: three members run from the image.

use crate::Result;
use crate::release::{BINARIES, PUBLIC_CAS, Release, VERSION, architecture, buildah};
use crate::tools::{conda, require, work};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};
use xshell::{Shell, cmd};

/// The internal command that runs `in_namespaces`.
pub(crate) const CHILD: &str = "run-image";
/// The name of the image, which `tests/compat/python/helm_chart.py` expects too.
const IMAGE: &str = "example.test/detcd";
/// The members find their ports free, and end with the stage.
const UNSHARE: [&str; 5] = ["--mount", "--net", "--pid", "--fork", "--mount-proc"];

/// Makes the release in this directory of the run, and returns its path.
pub(crate) fn make(sh: &Shell, dir: &str) -> Result<PathBuf> {
    conda(sh, "helm", "kubernetes-helm");
    let release = Release { profile: "dev", image: IMAGE, out: work(dir) };
    release.make(sh)?;
    Ok(release.out)
}

pub(crate) fn run(sh: &Shell) -> Result {
    require(cmd!(sh, "unshare {UNSHARE...} true"));
    let out = make(sh, "publish")?;
    let arch = architecture();
    let xtask = env::current_exe()?;
    check_joined_images(sh, &out)?;

    sh.change_dir(out);
    let checked = cmd!(sh, "sha256sum --check SHA256SUMS").read()?;
    assert_eq!(checked.lines().count(), 5, "{checked}");

    let (name, deb) = (format!("detcd-{VERSION}-linux-{arch}"), work("deb"));
    cmd!(sh, "tar -xzf {name}.tar.gz").run()?;
    cmd!(sh, "dpkg -x detcd_{VERSION}_{arch}.deb {deb}").run()?;
    for binary in BINARIES {
        // There is no library in this root.
        let printed = cmd!(sh, "chroot {name} /{binary}");
        let printed =
            printed.arg(if binary == "detcd" { "--version" } else { "version" }).read()?;
        assert!(printed.contains(&format!(" {VERSION}+")), "{printed}");
        cmd!(sh, "cmp {name}/{binary} {deb}/usr/bin/{binary}").run()?;
    }
    // There is no source tree in this directory.
    let simulator = sh.current_dir().join(&name).join("detcd-sim");
    let story = cmd!(sh, "{simulator} replay no-leader-partition").read()?;
    assert!(story.contains("no leader for "), "{story}");

    let manifests = cmd!(sh, "helm template detcd-{VERSION}.tgz --set monitoring.enabled=true");
    let manifests = manifests.read()?;
    assert!(manifests.contains(&format!("{IMAGE}:{VERSION}")));
    assert!(manifests.contains("alert: etcdNoLeader"));
    let sbom = cmd!(sh, "python3 -m json.tool {name}.cdx.json").read()?;
    assert!(sbom.contains("pkg:cargo/rustls@") && !sbom.contains("proptest"));
    Ok(cmd!(sh, "unshare {UNSHARE...} {xtask} {CHILD}").run()?)
}

/// Publishes the image as the workflow does, but into a directory. It must be listed for the
/// processor of this machine.
fn check_joined_images(sh: &Shell, release_dir: &Path) -> Result {
    let dir = sh.create_dir(work("joined"))?;
    let settings = dir.join("storage.conf");
    let storage = dir.join("storage");
    let text = format!("[storage]\ndriver = 'vfs'\ngraphroot = {storage:?}\nrunroot = {dir:?}\n");
    sh.write_file(&settings, text)?;

    let arch = architecture();
    let image = release_dir.join(format!("detcd-{VERSION}-image-{arch}.tar"));
    let join = cmd!(sh, "sh packaging/join-images.sh dir:{dir}/list {image}");
    join.env("CONTAINERS_STORAGE_CONF", settings).run()?;

    let list = sh.read_file(dir.join("list/manifest.json"))?;
    assert!(list.contains(&format!(r#""architecture":"{arch}""#)), "{list}");
    Ok(())
}

/// The test of the image. It runs as the first process of new namespaces.
pub(crate) fn in_namespaces(sh: &Shell) -> Result {
    cmd!(sh, "ip link set lo up").run()?;
    let (dir, arch) = (work("containers"), architecture());
    let image = format!("oci-archive:detcd-{VERSION}-image-{arch}.tar");
    sh.change_dir(work("publish"));
    let inside = |container: &str, options: &[&str], line: &str| {
        let run = buildah(sh, &dir).args(["run", "--isolation=chroot"]).args(options);
        run.args([container, "--"]).args(line.split_whitespace())
    };
    let peer_url = |n| format!("http://localhost:{n}2380");
    let all = [1, 2, 3].map(|n| format!("m{n}={}", peer_url(n))).join(",");
    let mut members = Vec::new();
    // The path of etcd's image, the command and the user of kubeadm, and our own name.
    for (n, command, options, data, user) in [
        (1, "/usr/local/bin/etcd", &[][..], "var/lib/detcd/m1.etcd", 2379),
        (2, "etcd --data-dir=/var/lib/etcd", &["--user=0"], "var/lib/etcd", 0),
        (3, "detcd --data-dir=/var/lib/etcd", &[], "var/lib/etcd", 2379),
    ] {
        let name = format!("m{n}");
        buildah(sh, &dir).args(["from", "--quiet", "--name", &name, &image]).run()?;
        let (peer, client) = (peer_url(n), format!("http://localhost:{n}2379"));
        let line = format!(
            "{command} --name={name} --initial-cluster={all} --log-level=warn \
             --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} \
             --listen-client-urls={client} --advertise-client-urls={client}"
        );
        members.push((Command::from(inside(&name, options, &line)).spawn()?, name, data, user));
    }
    let ctl =
        |n: u8, words| inside("m1", &[], &format!("etcdctl --endpoints=localhost:{n}2379 {words}"));
    while ctl(1, "endpoint health --cluster").run().is_err() {
        for (member, name, ..) in &mut members {
            if let Some(status) = member.try_wait()? {
                return Err(format!("{name} has ended: {status}").into());
            }
        }
        thread::sleep(Duration::from_secs(1));
    }
    ctl(1, "put kept yes").run()?;
    assert_eq!(ctl(3, "get kept --print-value-only").read()?, "yes");
    ctl(2, "snapshot save backup.db").run()?;
    inside("m1", &[], "etcdutl snapshot restore backup.db --data-dir restored").run()?;
    let found = inside("m1", &[], "detcdctl --endpoints=localhost:12379 doctor").read()?;
    assert!(found.contains("3 of 3 members respond"), "{found}");
    for (_, name, data, user) in members {
        let root = buildah(sh, &dir).args(["mount", &name]).read()?;
        assert_eq!(fs::metadata(format!("{root}/{data}/member"))?.uid(), user, "{name}");
        assert!(fs::read_to_string(format!("{root}{PUBLIC_CAS}"))?.contains("BEGIN CERTIFICATE"));
    }
    Ok(())
}
