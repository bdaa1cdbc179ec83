//! Size limits and timeouts that the simulator may lower.

use std::cell::RefCell;

/// A size limit that is constant in production. Simulated workloads are too small to reach it, so
/// the simulator may lower it for a whole run. The server must be correct with any such value.
#[derive(Clone, Copy, Debug)]
pub struct Threshold {
    /// A name that is unique across the server. That of a timeout, in milliseconds, ends in `-ms`.
    pub name: &'static str,
    /// The value used in production.
    pub production: usize,
    /// The lowest value that the simulator uses.
    pub min: usize,
}

type Choice = Box<dyn FnMut(&Threshold) -> usize>;

thread_local! {
    /// Thread-local, because each simulation runs on its own thread.
    static CHOICE: RefCell<Option<Choice>> = const { RefCell::new(None) };
}

impl Threshold {
    /// A threshold that is `production` in the daemon, and no lower than `min` in the simulator.
    pub const fn new(name: &'static str, production: usize, min: usize) -> Threshold {
        Threshold { name, production, min }
    }

    /// The value in effect: `production`, unless the simulator has chosen another.
    #[inline]
    pub fn get(&self) -> usize {
        if !cfg!(madsim) {
            return self.production;
        }
        CHOICE.with_borrow_mut(|choice| match choice {
            Some(choose) => choose(self),
            None => self.production,
        })
    }

    /// In simulation builds, lets `choose` pick every threshold's value on this thread. It must
    /// always return the same value for a given threshold.
    pub fn choose_with(choose: impl FnMut(&Threshold) -> usize + 'static) {
        CHOICE.set(Some(Box::new(choose)));
    }
}
