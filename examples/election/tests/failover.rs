//! One script for how the channel fails, which must hold for the simulated channel and for tonic's.
//!
//! Without `--cfg madsim`, it runs on real processes of the server that `SERVER` names, which may
//! be detcd or etcd: `SERVER=/usr/bin/detcd cargo test --test failover -- --ignored`.

use etcd_client::Client;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const REFUSED: &str = "Unavailable: tcp connect error";

#[derive(Debug)]
enum Step {
    KillFollower,
    /// Starts the members that are down, and waits until all serve.
    Heal,
    PauseAll,
    KillAll,
}

fn describe(error: etcd_client::Error) -> String {
    match error {
        etcd_client::Error::GRpcStatus(status) => {
            format!("{:?}: {}", status.code(), status.message())
        }
        other => other.to_string(),
    }
}

/// Sends puts one after the other, and counts their errors.
async fn failed_puts(etcd: &mut Client, count: usize) -> BTreeMap<String, usize> {
    let mut errors = BTreeMap::new();
    for _ in 0..count {
        sleep(Duration::from_millis(10)).await;
        if let Err(error) = etcd.put("k", "v", None).await {
            *errors.entry(describe(error)).or_default() += 1;
        }
    }
    errors
}

async fn script(mut etcd: Client, apply: impl AsyncFn(Step)) {
    assert_eq!(failed_puts(&mut etcd, 50).await, BTreeMap::new());

    // A dead member gets a third of the requests, except while it is being redialed.
    apply(Step::KillFollower).await;
    sleep(Duration::from_secs(1)).await;
    let errors = failed_puts(&mut etcd, 300).await;
    println!("with a dead follower: {errors:?}");
    assert!(errors.len() == 1 && (50..=100).contains(&errors[REFUSED]), "{errors:?}");

    // The last refusal is reported even if the member is back by then.
    apply(Step::Heal).await;
    let errors = failed_puts(&mut etcd, 50).await;
    assert!(errors.values().sum::<usize>() <= 1, "{errors:?}");

    // A request to a paused member hangs, and fails when the member dies.
    let mut watch = etcd.watch("other", None).await.unwrap();
    watch.message().await.unwrap();
    apply(Step::PauseAll).await;
    let error = {
        let mut put = std::pin::pin!(etcd.put("k", "v", None));
        assert!(timeout(Duration::from_secs(2), &mut put).await.is_err());
        apply(Step::KillAll).await;
        put.await.unwrap_err()
    };
    assert_eq!(describe(error), "Unknown: transport error");
    let error = describe(watch.message().await.unwrap_err());
    assert_eq!(error, "Unknown: h2 protocol error: error reading a body from connection");

    // Without any member, requests fail instead of waiting.
    sleep(Duration::from_secs(1)).await;
    assert_eq!(failed_puts(&mut etcd, 20).await, [(REFUSED.into(), 20)].into());
}

#[cfg(madsim)]
mod simulated {
    use super::*;
    use sim_scenario::{Channel, Scenario};
    use tokio::sync::{mpsc, oneshot};

    /// A step for the scenario to apply, or `None` at the end of the script.
    type Steps = mpsc::UnboundedSender<Option<(Step, oneshot::Sender<()>)>>;

    async fn client(channel: Channel, steps: Steps) -> Result<(), election::Error> {
        let etcd = Client::from_channel(etcd_client::Channel::Custom(channel), None).await?;
        script(etcd, async |step| {
            let (applied, done) = oneshot::channel();
            steps.send(Some((step, applied))).unwrap();
            done.await.unwrap();
        })
        .await;
        Ok(steps.send(None)?)
    }

    #[test]
    fn simulated_channel_follows_the_script() {
        Scenario::new().run(async |cluster| {
            let (sender, mut steps) = mpsc::unbounded_channel();
            cluster.start_app("client", move |channel| client(channel, sender.clone()));

            while let Some((step, applied)) = steps.recv().await.unwrap() {
                match step {
                    Step::KillFollower => {
                        _ = cluster.crash(cluster.others(cluster.leader().await)[0])
                    }
                    Step::Heal => cluster.heal().await,
                    Step::PauseAll => (0..3).for_each(|member| _ = cluster.pause(member)),
                    Step::KillAll => (0..3).for_each(|member| _ = cluster.crash(member)),
                }
                applied.send(()).unwrap();
            }
        });
    }
}

#[cfg(not(madsim))]
mod real {
    use super::*;
    use std::cell::RefCell;
    use std::net::TcpListener;
    use std::path::PathBuf;
    use std::process::{Child, Command, Stdio};

    struct Processes {
        dir: PathBuf,
        /// The client URLs, and then the peer URLs.
        urls: [String; 6],
        running: RefCell<BTreeMap<usize, Child>>,
    }

    impl Processes {
        fn start(&self, member: usize) -> Child {
            let (clients, peers) = self.urls.split_at(3);
            let cluster = format!("m0={},m1={},m2={}", peers[0], peers[1], peers[2]);
            Command::new(std::env::var_os("SERVER").expect("SERVER should name detcd or etcd"))
                .args([format!("--name=m{member}"), format!("--initial-cluster={cluster}")])
                .arg(format!("--data-dir={}/m{member}", self.dir.display()))
                .arg(format!("--listen-client-urls={}", clients[member]))
                .arg(format!("--advertise-client-urls={}", clients[member]))
                .arg(format!("--listen-peer-urls={}", peers[member]))
                .arg(format!("--initial-advertise-peer-urls={}", peers[member]))
                .stderr(Stdio::null())
                .spawn()
                .unwrap()
        }

        async fn client(&self, member: usize) -> Client {
            Client::connect([&self.urls[member]], None).await.unwrap()
        }

        async fn apply(&self, step: Step) {
            match step {
                Step::KillFollower => self.kill(self.follower().await),
                Step::Heal => self.heal().await,
                Step::PauseAll => (0..3).for_each(|member| self.pause(member)),
                Step::KillAll => (0..3).for_each(|member| self.kill(member)),
            }
        }

        async fn follower(&self) -> usize {
            let status = self.client(0).await.status().await.unwrap();
            usize::from(status.leader() == status.header().unwrap().member_id())
        }

        fn pause(&self, member: usize) {
            let id = self.running.borrow()[&member].id().to_string();
            let stop = Command::new("sh").args(["-c", "kill -STOP $0 && sleep 0.2", &id]).status();
            assert!(stop.unwrap().success());
        }

        fn kill(&self, member: usize) {
            if let Some(mut process) = self.running.borrow_mut().remove(&member) {
                process.kill().unwrap();
                process.wait().unwrap();
            }
        }

        async fn heal(&self) {
            for member in 0..3 {
                self.running.borrow_mut().entry(member).or_insert_with(|| self.start(member));
            }
            for member in 0..3 {
                while self.client(member).await.get("k", None).await.is_err() {
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    impl Drop for Processes {
        fn drop(&mut self) {
            (0..3).for_each(|member| self.kill(member));
            let _may_be_missing = std::fs::remove_dir_all(&self.dir);
        }
    }

    #[tokio::test]
    #[ignore = "needs a server"]
    async fn real_channel_follows_the_script() {
        let listeners = [(); 6].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let urls = listeners.map(|listener| format!("http://{}", listener.local_addr().unwrap()));
        let dir = format!("{}/failover-{}", env!("CARGO_TARGET_TMPDIR"), std::process::id());
        let processes = Processes { dir: dir.into(), urls, running: RefCell::default() };

        let test = async {
            processes.heal().await;
            let etcd = Client::connect(&processes.urls[..3], None).await.unwrap();
            script(etcd, async |step| processes.apply(step).await).await;
        };
        timeout(Duration::from_secs(120), test).await.unwrap();
    }
}
