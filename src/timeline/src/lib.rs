//! Visualizes an outage or simulation run: leadership, member uptime, link failures and client
//! results.
//!
//! A [`record::Record`] holds the events of the simulator, or those that [`merge()`] extracts from
//! the flight recordings of a real cluster. [`build_timeline`] converts it to a [`Timeline`].
//! [`render_text`] prints that as text, and [`page()`] as one HTML file, whose script reads the
//! fields by name.
//!
//! [`recording`] reads recordings from files, and [`fetch`] gets them from running members.
//! [`diagnosis`] identifies the faults in them. [`Outage`] is the definition of an outage shared by
//! all tools. [`etcd_logs`] derives the same from the logs of etcd, and [`Input`] reads either.

mod builder;
pub mod diagnosis;
pub mod etcd_logs;
pub mod fetch;
mod input;
mod merge;
mod outage;
mod page;
mod periods;
pub mod record;
pub mod recording;
pub mod service;
mod text;
mod timeline;

pub use builder::build_timeline;
pub use input::{Input, InputError};
pub use merge::merge;
pub use page::{PAGE_FILE, live_page, page};
pub use text::render_text;
pub use timeline::{Arrow, Leadership, Micros, Outage, Timeline, format_duration};
