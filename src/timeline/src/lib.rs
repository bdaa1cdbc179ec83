//! Shows an outage or a simulation to a person: who led, which members were up, which links were
//! cut, and what the clients got.
//!
//! A [`record::Record`] holds the events of the simulator, or those that [`recording`] merges from
//! the flight recordings of a real cluster. [`fold()`] makes a [`Timeline`] of it. [`story()`]
//! prints that as text, and [`page()`] as one HTML file, whose script reads the fields by name.

mod fold;
mod page;
pub mod record;
pub mod recording;
mod story;
mod timeline;
mod utc;

pub use fold::fold;
pub use page::page;
pub use story::story;
pub use timeline::{Leadership, Micros, Timeline, length};
pub use utc::utc;
