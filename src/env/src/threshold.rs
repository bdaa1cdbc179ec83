//! Size limits, such as those of batches and buffers, that the simulator may lower.

use std::cell::RefCell;

/// A size that is constant in the daemon. A simulated world is too small to reach it, so the
/// simulator may lower it for a whole run. The server must be correct with any such value.
#[derive(Clone, Copy, Debug)]
pub struct Threshold {
    /// Unique in the whole server.
    pub name: &'static str,
    /// The value in the daemon.
    pub shipped: usize,
    /// The lowest value that the simulator uses.
    pub least: usize,
}

type Choice = Box<dyn FnMut(&Threshold) -> usize>;

thread_local! {
    /// Each simulated run has a thread of its own.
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

    /// In the simulated build, lets `choose` decide all values on this thread. It must always give
    /// a threshold the same value.
    pub fn choose_with(choose: impl FnMut(&Threshold) -> usize + 'static) {
        CHOICE.set(Some(Box::new(choose)));
    }
}
