//! An output in memory, which a test or a simulation makes fail or stall.

use super::Output;
use crate::Signal;
use futures::future::BoxFuture;
use std::io;
use std::sync::Arc;

/// What a [`MemOutput`] does with calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// Calls succeed.
    #[default]
    Working,
    /// Calls fail with this error.
    Failing(io::ErrorKind),
    /// Calls wait until the condition changes.
    Stalled,
}

/// An output that keeps its lines in memory. Clones share the lines and the condition.
#[derive(Clone, Default)]
pub struct MemOutput {
    condition: Arc<Signal<Condition>>,
    text: Arc<Signal<String>>,
    opens: Arc<Signal<u64>>,
}

impl MemOutput {
    /// Changes the condition, also for a call that waits.
    pub fn set(&self, condition: Condition) {
        self.condition.set(condition);
    }

    /// All that was written.
    pub fn text(&self) -> String {
        self.text.get()
    }

    /// How often it was opened.
    pub fn opens(&self) -> u64 {
        self.opens.get()
    }

    async fn ready(&self) -> io::Result<()> {
        match self.condition.wait_for(|condition| *condition != Condition::Stalled).await {
            Condition::Failing(kind) => Err(kind.into()),
            Condition::Working | Condition::Stalled => Ok(()),
        }
    }
}

impl Output for MemOutput {
    fn open(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            self.ready().await?;
            self.opens.update(|opens| *opens += 1);
            Ok(())
        })
    }

    fn write<'a>(&'a mut self, lines: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async {
            self.ready().await?;
            self.text.update(|text| text.push_str(lines));
            Ok(())
        })
    }
}
