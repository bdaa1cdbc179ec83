//! Runs plans in isolation: a panic becomes a verdict, and no run influences another.

use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::world;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

/// How much stack a run has.
const STACK_BYTES: usize = 16 << 20;

thread_local! {
    /// Where the last panic of this thread came from, if the thread is a run.
    static LAST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    static IS_RUN: RefCell<bool> = const { RefCell::new(false) };
}

static HOOK: Once = Once::new();

/// Runs `plan` on a new thread; a panic becomes a violation. `keep_trace` keeps the whole trace and
/// the data for a timeline, which makes the run slower.
pub fn run(plan: &Plan, keep_trace: bool) -> Outcome {
    let job = plan.clone();
    isolated(plan.seed, move || world::run(&job, keep_trace))
        .unwrap_or_else(|text| Outcome::panicked(plan, text))
}

/// Runs `job` on a new thread, and returns the text of its panic if there is one.
///
/// The keys of the standard library's hash maps and the thread-local random generators are drawn
/// once for each thread. On a new thread they depend only on the seed.
pub(crate) fn isolated<T: Send + 'static>(
    seed: u64,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    HOOK.call_once(keep_panics_quiet);
    let thread = std::thread::Builder::new()
        .name(format!("seed {seed}"))
        .stack_size(STACK_BYTES)
        .spawn(move || {
            IS_RUN.with(|is_run| *is_run.borrow_mut() = true);
            catch_unwind(AssertUnwindSafe(job)).map_err(|_| {
                let text = LAST_PANIC.with(|last| last.borrow_mut().take());
                text.unwrap_or_else(|| "a panic without a message".into())
            })
        })
        .expect("the system has a thread left");
    thread.join().unwrap_or_else(|_| Err("a panic outside of the simulation".into()))
}

/// Panics of runs are verdicts and are printed as such. All other panics are printed as usual.
fn keep_panics_quiet() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !IS_RUN.with(|is_run| *is_run.borrow()) {
            return usual(info);
        }
        let payload = info.payload();
        let message = payload
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| payload.downcast_ref::<&str>().copied())
            .unwrap_or("a panic without a message");
        let place = info.location().map(|l| format!(" ({}:{})", l.file(), l.line()));
        let text = format!("{message}{}", place.unwrap_or_default());
        // A panic during unwinding follows from the first one.
        LAST_PANIC.with(|last| {
            last.borrow_mut().get_or_insert(text);
        });
    }));
}
