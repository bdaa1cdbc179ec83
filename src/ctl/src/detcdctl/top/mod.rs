//! `top`: a live view of a cluster, redrawn each second.
//!
//! Each endpoint is polled by its own task, so a hung member blocks neither the others nor keyboard
//! input. `members` stores the results, `busiest` watches the keys, and `screen` draws both.

mod busiest;
mod members;
pub(super) mod rates;
mod screen;
mod table;
pub(super) mod units;

use crate::detcdctl::args::exactly;
use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::hint::examine;
use crate::detcdctl::options::Options;
use crate::detcdctl::output::Format;
use crate::detcdctl::probe::connect_failure::ConnectFailure;
use crate::detcdctl::probe::recordings::{LiveRecordings, RECENT};
use crate::detcdctl::probe::{Probe, probe_with_client};
use busiest::Busiest;
use clap::Args;
use detcd_client::Connector;
use detcd_timeline::diagnosis::diagnose;
use detcd_timeline::fetch::Depth;
use members::Members;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::crossterm::terminal;
use screen::Screen;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{MissedTickBehavior, interval, sleep};

/// The capacity of the channels that carry samples and key presses to the drawing loop.
const INBOX_SIZE: usize = 64;
/// The output width when stdout is not a terminal.
const PIPE_COLUMNS: u16 = 80;
const INTERVAL_SECONDS_MAX: u64 = 3600;

/// Show a live view of members, load, latency and the busiest keys.
#[derive(Args)]
#[command(
    after_help = "Press s to change the sort column and q to quit. Widen the terminal to see more \
                  columns.\nFinding the busiest keys uses a watch on all keys, which requires \
                  permission to read them."
)]
pub(crate) struct Top {
    #[arg(hide = true)]
    words: Vec<String>,
    /// Sampling interval.
    #[arg(long, value_name = "SECONDS", default_value_t = 1)]
    interval: i64,
    /// Print one sample without colors or charts, and exit.
    #[arg(long)]
    once: bool,
}

pub(crate) async fn top(args: Top, options: &Options) -> Result<()> {
    let [] = exactly(args.words, "top takes no arguments: specify members with --endpoints")?;
    let forms = [Format::Json, Format::Table, Format::Fields, Format::Protobuf];
    options.output.reject(&forms)?;

    let seconds = u64::try_from(args.interval).unwrap_or(0).clamp(1, INTERVAL_SECONDS_MAX);
    let mut sampler = Sampler::start(options, Duration::from_secs(seconds))?;
    if args.once || !std::io::stdout().is_terminal() {
        return print_once(&mut sampler).await;
    }

    let mut terminal = ratatui::try_init()?;
    let ended = draw_until_quit(&mut sampler, &mut terminal).await;
    ratatui::restore();
    ended
}

/// The polling tasks and their results.
struct Sampler {
    options: Options,
    pause: Duration,
    members: Members,
    busiest: Busiest,
    /// Descriptions of the ongoing faults.
    faults: watch::Receiver<Vec<String>>,
    tasks: BTreeMap<String, AbortHandle>,
    sender: mpsc::Sender<Probe>,
    samples: mpsc::Receiver<Probe>,
}

impl Sampler {
    fn start(options: &Options, pause: Duration) -> Result<Sampler> {
        // Invalid endpoints or certificates fail here, before the screen opens.
        Connector::all(&options.client)?;

        // Warnings on stderr would garble the screen, which shows these errors anyway.
        let mut options = options.clone();
        options.client.on_warning = Arc::new(|_| {});
        options.client.on_dial = Arc::new(|_| {});

        let members = Members::new(options.client.endpoints.clone(), pause);
        let busiest = Busiest::start(options.clone());
        let (sender, samples) = mpsc::channel(INBOX_SIZE);
        let (found_faults, faults) = watch::channel(Vec::new());
        tokio::spawn(follow_faults(options.clone(), pause, found_faults));
        let tasks = BTreeMap::new();
        let mut sampler =
            Sampler { options, pause, members, busiest, faults, tasks, sender, samples };
        sampler.follow_members();
        Ok(sampler)
    }

    /// Waits for the next sample, and records it. This is cancel safe.
    async fn receive(&mut self) -> Result<()> {
        let probe = self.samples.recv().await.expect("the sampler holds a sender");
        // An authentication failure is fatal only at startup. Later it is shown in the member's
        // row, so that the screen stays open during an incident.
        if !self.members.are_listed() {
            check_login(&probe)?;
        }
        self.members.record(probe, Instant::now());
        self.follow_members();
        Ok(())
    }

    /// Maintains one task per known address, and keeps the watch on a member that has a leader.
    fn follow_members(&mut self) {
        let addresses = self.members.addresses();
        for (_, task) in self.tasks.extract_if(.., |address, _| !addresses.contains(address)) {
            task.abort();
        }
        for address in addresses {
            self.tasks.entry(address.clone()).or_insert_with(|| {
                let work = sample(address, self.options.clone(), self.pause, self.sender.clone());
                tokio::spawn(work).abort_handle()
            });
        }
        self.busiest.watch_at(self.members.serving_addresses(Instant::now()));
    }
}

/// Diagnoses the cluster in each interval. etcd serves no recordings, and so shows no faults.
async fn follow_faults(options: Options, pause: Duration, faults: watch::Sender<Vec<String>>) {
    let mut recordings = LiveRecordings::new(&options.client, RECENT, Depth::Memory);
    while !faults.is_closed() {
        let mut open = Vec::new();
        if recordings.update().await {
            let diagnosis = diagnose(&recordings.fetched.observations);
            open.extend(diagnosis.headline());
            open.extend(diagnosis.open().map(|cause| diagnosis.describe(cause)));
        }
        faults.send_replace(open);
        sleep(pause).await;
    }
}

/// Polls one endpoint once per interval.
async fn sample(address: String, options: Options, pause: Duration, samples: mpsc::Sender<Probe>) {
    let connector = Connector::new(&address, &options.client);
    let mut client = None;
    let mut has_served = false;
    loop {
        let next = sleep(pause);
        let mut probe = match &connector {
            Ok(connector) => probe_with_client(connector, &options, &mut client).await,
            Err(error) => Probe::failed(&address, ConnectFailure::UnknownHost, &error.to_string()),
        };

        // If the endpoint has never worked, show a hint, since the port or scheme is probably
        // wrong.
        match &mut probe.responses {
            Ok(_) => has_served = true,
            Err(error) if !has_served && error.failure.may_be_misconfigured() => {
                error.text = examine(&address, &options.client).await;
            }
            Err(_) => {}
        }

        if samples.send(probe).await.is_err() {
            return;
        }
        next.await;
    }
}

/// Fails if a member rejects the user's credentials, so that the member is not mistakenly shown as
/// down.
fn check_login(probe: &Probe) -> Result<()> {
    if let Err(error) = &probe.responses
        && matches!(error.failure, ConnectFailure::Login | ConnectFailure::Permission)
    {
        let text = format!("{}: {}", probe.address, error.text);
        return Err(Failure::of(text).because(error.cause()));
    }
    Ok(())
}

/// Waits until rates can be computed, and prints one screen as plain text.
async fn print_once(sampler: &mut Sampler) -> Result<()> {
    // Samples are timestamped on receipt, so keep receiving them while waiting for the diagnosis.
    while !sampler.members.are_sampled() || sampler.faults.has_changed().is_ok_and(|is_new| !is_new)
    {
        sampler.receive().await?;
    }

    let columns = match terminal::size() {
        Ok((columns, _)) if columns > 0 && std::io::stdout().is_terminal() => columns,
        _ => PIPE_COLUMNS,
    };
    let cluster = sampler.members.view(Instant::now());
    let mut screen = Screen::new(sampler.pause);
    screen.faults.clone_from(&sampler.faults.borrow());
    print!("{}", screen.text(&cluster, &sampler.busiest.view(), columns));

    match sampler.members.all_failed() {
        Some(failed) => {
            Err(Failure::of("no endpoint is accepting requests").because(Cause::Endpoints(failed)))
        }
        None => Ok(()),
    }
}

async fn draw_until_quit(sampler: &mut Sampler, terminal: &mut DefaultTerminal) -> Result<()> {
    let mut events = terminal_events();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut ticks = interval(sampler.pause);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut screen = Screen::new(sampler.pause);
    loop {
        tokio::select! {
            biased;
            _ = terminate.recv() => return Ok(()),
            _ = interrupt.recv() => return Ok(()),
            event = events.recv() => match event {
                None => return Ok(()),
                Some(Event::Key(key)) => match (key.code, key.modifiers) {
                    (KeyCode::Char('q' | 'Q') | KeyCode::Esc, _)
                    | (KeyCode::Char('c'), KeyModifiers::CONTROL) => return Ok(()),
                    (KeyCode::Char('s'), _) => screen.sort_by_next_column(),
                    _ => {}
                },
                // Any other event, such as a resize, only causes a redraw.
                Some(_) => {}
            },
            _ = ticks.tick() => screen.extend_charts(&sampler.members.view(Instant::now())),
            received = sampler.receive() => received?,
        }

        let cluster = sampler.members.view(Instant::now());
        let keys = sampler.busiest.view();
        screen.faults.clone_from(&sampler.faults.borrow());
        terminal.draw(|frame| screen.draw(&cluster, &keys, frame.area(), frame.buffer_mut()))?;
    }
}

/// Returns a channel of key presses and resize events, which closes when the terminal does.
fn terminal_events() -> mpsc::Receiver<Event> {
    let (sender, receiver) = mpsc::channel(INBOX_SIZE);
    tokio::task::spawn_blocking(move || {
        while let Ok(event) = event::read() {
            if sender.blocking_send(event).is_err() {
                return;
            }
        }
    });
    receiver
}
