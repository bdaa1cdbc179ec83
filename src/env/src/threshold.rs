//! Size limits and timeouts that the simulator may lower.

use std::cell::RefCell;

/// A size limit that is constant in production. Simulated workloads are too small to reach it, so
/// the simulator may lower it for a whole run. The server must be correct with any such value.
#[derive(Clone, Copy, Debug)]
pub struct Threshold {
    /// A name that is unique across the server. That of a timeout, in milliseconds, ends in `-ms`.
    pub name: &'static str,
    /// The value used in production.
    pub shipped: usize,
    /// The lowest value that the simulator uses.
    pub least: usize,
}

type Choice = Box<dyn FnMut(&Threshold) -> usize>;

thread_local! {
    /// Thread-local, because each simulation runs on its own thread.
    static CHOICE: RefCell<Option<Choice>> = const { RefCell::new(None) };
}

impl Threshold {
    /// A threshold that is `shipped` in the daemon, and no lower than `least` in the simulator.
    pub const fn new(name: &'static str, shipped: usize, least: usize) -> Threshold {
        Threshold { name, shipped, least }
    }

    /// The value in effect: `shipped`, unless the simulator has chosen another.
    #[inline]
    pub fn get(&self) -> usize {
        if !cfg!(madsim) {
            return self.shipped;
        }
        CHOICE.with_borrow_mut(|choice| match choice {
            Some(choose) => choose(self),
            None => self.shipped,
        })
    }

    /// In simulation builds, lets `choose` pick every threshold's value on this thread. It must
    /// always return the same value for a given threshold.
    pub fn choose_with(choose: impl FnMut(&Threshold) -> usize + 'static) {
        CHOICE.set(Some(Box::new(choose)));
    }
}
