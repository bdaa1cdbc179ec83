//! Isolates runs: a panic becomes a verdict, and no run influences another.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::Once;

/// The stack size of the thread of a run.
const STACK_BYTES: usize = 16 << 20;
const NO_MESSAGE: &str = "a panic without a message";

thread_local! {
    /// Whether this thread executes a simulated run.
    static IS_RUN: Cell<bool> = const { Cell::new(false) };
    /// The first panic of that run.
    static FIRST_PANIC: RefCell<Option<Panic>> = const { RefCell::new(None) };
}

static INSTALL_HOOK: Once = Once::new();

/// The panic that ended a run. Its text has the form `message (file:line)`.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Panic(String);

impl Panic {
    fn from_hook(info: &PanicHookInfo) -> Panic {
        let payload = info.payload();
        let message = payload
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| payload.downcast_ref::<&str>().copied())
            .unwrap_or(NO_MESSAGE);

        match info.location() {
            Some(location) => Panic(format!("{message} ({}:{})", location.file(), location.line())),
            None => Panic(message.to_string()),
        }
    }
}

/// Runs `job` on a new thread, and catches its panic.
///
/// The keys of the standard library's hash maps and the thread-local random generators are
/// initialized once per thread. On a new thread they depend only on the seed.
///
/// # Errors
/// If `job` panics.
pub fn isolated<T: Send>(seed: u64, job: impl FnOnce() -> T + Send) -> Result<T, Panic> {
    INSTALL_HOOK.call_once(install_panic_hook);

    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .name(format!("seed {seed}"))
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, move || {
                IS_RUN.set(true);
                catch_unwind(AssertUnwindSafe(job)).map_err(|_| Panic(take_panic()))
            })
            .expect("failed to spawn a thread");
        thread.join().unwrap_or_else(|_| Err(Panic("a panic outside of the simulation".into())))
    })
}

/// Takes the first panic of the run on this thread, formatted as `message (file:line)`.
pub fn take_panic() -> String {
    FIRST_PANIC.take().map_or(NO_MESSAGE.into(), |panic| panic.0)
}

/// Makes the threads of runs save their panics in [`FIRST_PANIC`] instead of printing them. Other
/// threads print theirs as usual.
fn install_panic_hook() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !IS_RUN.get() {
            return default_hook(info);
        }

        // Keep the first panic. Later ones, during unwinding, are only its consequences.
        let panic = Panic::from_hook(info);
        FIRST_PANIC.with_borrow_mut(|first| {
            first.get_or_insert(panic);
        });
    }));
}
