//! Builds a release and tests its artifacts, including a three-member cluster run from the image.

use crate::Result;
use crate::release::{BINARIES, PUBLIC_CAS, Release, VERSION, architecture, buildah};
use crate::tools::{conda, require, work};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use std::{env, fs, thread};
use xshell::{Cmd, Shell, cmd};

/// The internal command that runs `in_namespaces`.
pub(crate) const CHILD: &str = "run-image";
/// The image name, which must match `tests/external/python/helm_chart.py`.
const IMAGE: &str = "example.test/detcd";
/// New namespaces guarantee free ports and that the members exit with the stage.
const UNSHARE: [&str; 5] = ["--mount", "--net", "--pid", "--fork", "--mount-proc"];
/// How long the archiver may take to store its first base snapshot.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Builds the release in `dir` under the work directory and returns its path.
pub(crate) fn make(sh: &Shell, dir: &str) -> Result<PathBuf> {
    conda(sh, "helm", "kubernetes-helm");
    let release = Release { image: IMAGE, out: work(dir) };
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

    let name = format!("detcd-{VERSION}-linux-{arch}");
    let deb = work("deb");
    cmd!(sh, "tar -xzf {name}.tar.gz").run()?;
    cmd!(sh, "dpkg -x detcd_{VERSION}_{arch}.deb {deb}").run()?;
    for binary in BINARIES {
        // The chroot has no shared libraries, so this verifies static linking.
        let version = if binary == "detcd" { "--version" } else { "version" };
        let printed = cmd!(sh, "chroot {name} /{binary} {version}").read()?;
        assert!(printed.contains(&format!(" {VERSION}+")), "{printed}");
        cmd!(sh, "cmp {name}/{binary} {deb}/usr/bin/{binary}").run()?;
    }

    check_debian_docs(sh, &deb)?;

    let notices = sh.read_file(format!("{name}/licenses/crates.txt"))?;
    for expected in ["\nrustls ", "(aws-lc/LICENSE)", "(mimalloc/LICENSE)", "\nmadsim "] {
        assert!(notices.contains(expected), "no license text for {expected}");
    }
    let llvm = sh.read_file(format!("{name}/licenses/llvm.txt"))?;
    assert!(llvm.contains("LLVM Exceptions to the Apache 2.0 License"), "no text for libunwind");
    cmd!(sh, "diff -r {name}/licenses {deb}/usr/share/doc/detcd/licenses").run()?;

    // The simulator must work without a source tree.
    let simulator = sh.current_dir().join(&name).join("detcd-sim");
    let story = cmd!(sh, "{simulator} replay no-leader-partition").read()?;
    assert!(story.contains("no leader for "), "{story}");

    let values = "monitoring.enabled=true,tls.peerSecret=peer,tls.clients=false";
    let manifests = cmd!(sh, "helm template detcd-{VERSION}.tgz --set {values}");
    let manifests = manifests.read()?;
    assert!(manifests.contains(&format!("{IMAGE}:{VERSION}")));
    assert!(manifests.contains("alert: etcdNoLeader"));

    let sbom = cmd!(sh, "python3 -m json.tool {name}.cdx.json").read()?;
    assert!(sbom.contains("pkg:cargo/rustls@") && !sbom.contains("proptest"));

    Ok(cmd!(sh, "unshare {UNSHARE...} {xtask} {CHILD}").run()?)
}

/// Checks the man pages and the changelog of the package that is unpacked in `deb`.
fn check_debian_docs(sh: &Shell, deb: &Path) -> Result {
    for (file, expected) in [
        ("man/man1/detcd.1.gz", "Path to the data directory"),
        ("man/man1/detcdctl-options.1.gz", "list of member addresses"),
        ("man/man1/detcdutl-snapshot-restore.1.gz", "detcdutl-snapshot-restore"),
        ("doc/detcd/changelog.gz", VERSION),
    ] {
        let text = cmd!(sh, "zcat {deb}/usr/share/{file}").read()?;
        assert!(text.contains(expected), "{file} lacks {expected}");
    }
    Ok(())
}

/// Publishes the image as the workflow does, but to a directory, and checks that the manifest lists
/// the host architecture.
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

/// Tests the image. Runs as PID 1 in new namespaces.
pub(crate) fn in_namespaces(sh: &Shell) -> Result {
    cmd!(sh, "ip link set lo up").run()?;
    sh.change_dir(work("publish"));

    let mut processes = Vec::new();
    for member in &MEMBERS {
        processes.push(member.spawn(sh)?);
    }
    while etcdctl(sh, 1, "endpoint health --cluster").run().is_err() {
        for (member, process) in MEMBERS.iter().zip(&mut processes) {
            if let Some(status) = process.try_wait()? {
                return Err(format!("{} has ended: {status}", member.name()).into());
            }
        }
        thread::sleep(Duration::from_secs(1));
    }

    etcdctl(sh, 1, "put kept yes").run()?;
    assert_eq!(etcdctl(sh, 3, "get kept --print-value-only").read()?, "yes");
    etcdctl(sh, 2, "snapshot save backup.db").run()?;
    inside(sh, "m1", &[], "etcdutl snapshot restore backup.db --data-dir restored").run()?;
    let found = inside(sh, "m1", &[], "detcdctl --endpoints=localhost:12379 doctor").read()?;
    assert!(found.contains("3 of 3 members respond"), "{found}");

    check_archive_commands(sh)?;
    for member in &MEMBERS {
        member.check_files(sh)?;
    }
    Ok(())
}

/// Runs the commands of `docs/reference/archive.md` without `--scratch-dir`, so that those which
/// only read the archive need the image's `/tmp`.
fn check_archive_commands(sh: &Shell) -> Result {
    let detcdctl = |words: &str| {
        inside(sh, "m1", &[], &format!("detcdctl --endpoints=localhost:12379 {words}"))
    };
    let mut archiver = Command::from(detcdctl("archive run vault")).spawn()?;

    let deadline = Instant::now() + ARCHIVE_TIMEOUT;
    while let Err(error) = detcdctl("archive get vault kept --at latest").run() {
        if let Some(status) = archiver.try_wait()? {
            return Err(format!("the archiver exited: {status}").into());
        }
        if Instant::now() > deadline {
            return Err(error.into());
        }
        thread::sleep(Duration::from_secs(1));
    }

    detcdctl("archive list vault").run()?;
    detcdctl("archive verify vault").run()?;
    detcdctl("archive restore vault archived.db --at latest").run()?;

    // Revision 2 is the first write to the cluster.
    detcdctl("put kept no").run()?;
    detcdctl("undo kept --to 2 --archive vault --yes").run()?;
    assert_eq!(detcdctl("get kept --print-value-only").read()?, "yes");
    Ok(())
}

/// A member running in a container named after it.
struct Member {
    /// Member 1 has the name `m1`, and the ports 12379 and 12380.
    number: u8,
    command: &'static str,
    /// The options of `buildah run`.
    options: &'static [&'static str],
    /// The expected data directory, relative to the container root.
    data_dir: &'static str,
    /// The user that must own the data.
    user_id: u32,
}

const MEMBERS: [Member; 3] = [
    // The path in etcd's image.
    Member {
        number: 1,
        command: "/usr/local/bin/etcd",
        options: &[],
        data_dir: "var/lib/detcd/m1.etcd",
        user_id: 2379,
    },
    // The command and user that kubeadm uses.
    Member {
        number: 2,
        command: "etcd --data-dir=/var/lib/etcd",
        options: &["--user=0"],
        data_dir: "var/lib/etcd",
        user_id: 0,
    },
    // The native binary name.
    Member {
        number: 3,
        command: "detcd --data-dir=/var/lib/etcd",
        options: &[],
        data_dir: "var/lib/etcd",
        user_id: 2379,
    },
];

impl Member {
    fn name(&self) -> String {
        format!("m{}", self.number)
    }

    fn peer_url(&self) -> String {
        format!("http://localhost:{}2380", self.number)
    }

    /// Creates a container from the image and starts the member in it.
    fn spawn(&self, sh: &Shell) -> Result<Child> {
        let name = self.name();
        let image = format!("oci-archive:detcd-{VERSION}-image-{}.tar", architecture());
        containers(sh).args(["from", "--quiet", "--name", &name, &image]).run()?;

        let all =
            MEMBERS.map(|member| format!("{}={}", member.name(), member.peer_url())).join(",");
        let peer = self.peer_url();
        let client = format!("http://localhost:{}2379", self.number);
        let line = format!(
            "{} --name={name} --initial-cluster={all} --log-level=warn \
             --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} \
             --listen-client-urls={client} --advertise-client-urls={client}",
            self.command
        );
        Ok(Command::from(inside(sh, &name, self.options, &line)).spawn()?)
    }

    /// Checks the data directory's owner, the mode of `/tmp`, the CA bundle and the licenses.
    fn check_files(&self, sh: &Shell) -> Result {
        let name = self.name();
        let root = containers(sh).args(["mount", &name]).read()?;

        let data = fs::metadata(format!("{root}/{}/member", self.data_dir))?;
        assert_eq!(data.uid(), self.user_id, "{name}");
        let tmp_mode = fs::metadata(format!("{root}/tmp"))?.mode() & 0o7777;
        assert!(tmp_mode == 0o1777, "/tmp has mode {tmp_mode:o}");
        assert!(fs::read_to_string(format!("{root}{PUBLIC_CAS}"))?.contains("BEGIN CERTIFICATE"));
        assert!(fs::exists(format!("{root}/usr/share/doc/detcd/licenses/crates.txt"))?);
        Ok(())
    }
}

/// Returns a buildah command that uses this stage's container storage.
fn containers(sh: &Shell) -> Cmd<'_> {
    buildah(sh, &work("containers"))
}

/// Runs a command line in a container.
fn inside<'a>(sh: &'a Shell, container: &str, options: &[&str], line: &str) -> Cmd<'a> {
    let run = containers(sh).args(["run", "--isolation=chroot"]).args(options);
    run.args([container, "--"]).args(line.split_whitespace())
}

/// Runs the image's `etcdctl` against the member with this number.
fn etcdctl<'a>(sh: &'a Shell, number: u8, words: &str) -> Cmd<'a> {
    inside(sh, "m1", &[], &format!("etcdctl --endpoints=localhost:{number}2379 {words}"))
}
