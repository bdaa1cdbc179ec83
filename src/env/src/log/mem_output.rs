//! An in-memory log output with fault injection, for tests and simulation.

use super::Output;
use crate::Signal;
use futures::future::BoxFuture;
use std::io;
use std::sync::Arc;

/// How a [`MemOutput`] responds to calls.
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
    /// Sets the condition, which also applies to any stalled call.
    pub fn set(&self, condition: Condition) {
        self.condition.set(condition);
    }

    /// Returns everything written so far.
    pub fn text(&self) -> String {
        self.text.get()
    }

    /// Returns the number of times the output was opened.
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
