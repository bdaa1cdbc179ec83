//! Serves real clients: the loop that runs on the calling thread, outside the simulation.

use crate::message::{Input, Output, Outside};
use crate::pace::{Lag, Pacer};
use crate::ports::Ports;
use crate::sockets::Sockets;
use crate::tape::Recorder;
use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

/// Ordinary ticks catch up with less lag than this, which keeps it off the tape.
const LATE_MS_MIN: u8 = 5;

/// The person or the command that uses the cluster.
pub trait User {
    /// The cluster has started.
    fn ready(&mut self);

    /// A fault, an election, or a remark about the run.
    fn narrate(&mut self, _line: &str) {}

    /// Suspends the processes of an instance, which are those connected to its `ports`.
    fn pause(&mut self, _instance: u8, _ports: &[u16]) {}

    fn resume(&mut self, _instance: u8) {}

    /// Returns [`Input::End`] once the run should end.
    fn end(&mut self) -> Option<Input>;
}

/// The simulation's end of the channels to the real thread.
struct Link {
    outputs: Sender<(Duration, Vec<Output>)>,
    inputs: Receiver<Vec<Input>>,
}

impl Outside for Link {
    fn exchange(&mut self, now: Duration, outputs: Vec<Output>) -> Vec<Input> {
        // The real thread closes both channels if it fails, and reports the error itself.
        _ = self.outputs.send((now, outputs));
        self.inputs.recv().unwrap_or_else(|_| vec![Input::End(None)])
    }
}

/// Runs `simulate` on another thread, and connects it to `ports` until it returns.
pub fn run<T: Send>(
    ports: Ports,
    tape: &mut Recorder,
    user: &mut dyn User,
    simulate: impl FnOnce(&mut dyn Outside) -> T + Send,
) -> io::Result<(T, Lag)> {
    let sockets = Sockets::new(ports)?;
    let (output_sender, outputs) = mpsc::channel();
    let (input_sender, inputs) = mpsc::channel();
    let mut link = Link { outputs: output_sender, inputs };

    thread::scope(|scope| {
        let simulation = thread::Builder::new().spawn_scoped(scope, move || simulate(&mut link))?;
        let lag = Live { sockets, tape, user, pacer: None, has_clients: false }
            .serve(outputs, input_sender)?;
        Ok((simulation.join().expect("a run catches its panics"), lag))
    })
}

struct Live<'a> {
    sockets: Sockets,
    tape: &'a mut Recorder,
    user: &'a mut dyn User,
    /// `None` until the cluster is ready, so that it starts as fast as it can.
    pacer: Option<Pacer>,
    has_clients: bool,
}

impl Live<'_> {
    fn serve(
        mut self,
        ticks: Receiver<(Duration, Vec<Output>)>,
        replies: Sender<Vec<Input>>,
    ) -> io::Result<Lag> {
        for (now, outputs) in ticks {
            let mut inputs = Vec::from_iter(self.wait_until(now));
            for output in outputs {
                self.apply(output, now)?;
            }

            self.sockets.transfer(&mut inputs)?;
            if !self.has_clients && inputs.iter().any(|input| matches!(input, Input::Opened(..))) {
                // No client has seen the lag so far, such as that during the command's build.
                self.has_clients = true;
                self.pacer = self.pacer.as_ref().map(|_| Pacer::new(Instant::now(), now));
            }
            inputs.extend(self.user.end());
            if let Some(stopped) = self.tape.record(&inputs) {
                self.user.narrate(&stopped.to_string());
            }

            let is_last = matches!(inputs.last(), Some(Input::End(_)));
            if replies.send(inputs).is_err() || is_last {
                break;
            }
        }
        Ok(self.pacer.map(|pacer| pacer.lag).unwrap_or_default())
    }

    /// Sleeps until the simulated time `now` is due, or reports that it is overdue.
    fn wait_until(&mut self, now: Duration) -> Option<Input> {
        let due = self.pacer.as_mut()?.due(Instant::now(), now);
        thread::sleep(due.saturating_duration_since(Instant::now()));

        let late_ms = u8::try_from(due.elapsed().as_millis()).unwrap_or(u8::MAX);
        (late_ms >= LATE_MS_MIN).then_some(Input::Late(late_ms))
    }

    fn apply(&mut self, output: Output, now: Duration) -> io::Result<()> {
        match output {
            Output::Ready => {
                self.user.ready();
                self.pacer = Some(Pacer::new(Instant::now(), now));
            }
            Output::Listening { member, is_listening } => {
                self.sockets.set_listening(member, is_listening)?
            }
            Output::Connection(id, event) => self.sockets.deliver(id, event),
            Output::Pause(instance) => {
                self.user.pause(instance, &self.sockets.port_numbers(instance))
            }
            Output::Resume(instance) => self.user.resume(instance),
            Output::Narration(line) => self.user.narrate(&line),
        }
        Ok(())
    }
}
