//! Shows an outage or a simulation to a person: who led, which members were up, which links were
//! cut, and what the clients got.
//!
//! A [`record::Record`] holds the events of the simulator, or those that [`merge()`] makes of
//! the flight recordings of a real cluster. [`fold()`] makes a [`Timeline`] of it. [`story()`]
//! prints that as text, and [`page()`] as one HTML file, whose script reads the fields by name.
//!
//! [`recording`] reads recordings from files, and [`fetch`] gets them from running members.
//! [`diagnosis`] names the faults in them. [`Outage`] is what all tools mean by that word.

pub mod diagnosis;
pub mod fetch;
mod fold;
mod merge;
mod outage;
mod page;
mod periods;
pub mod record;
pub mod recording;
mod story;
mod timeline;
mod utc;

pub use fold::fold;
pub use merge::merge;
pub use page::{live_page, page};
pub use story::story;
pub use timeline::{Arrow, Leadership, Micros, Outage, Timeline, length};
pub use utc::utc;
