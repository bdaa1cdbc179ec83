//! Types the commands that the manual gives to operators, and makes the manual's pictures.

pub(crate) mod guide;
mod markdown;
pub(crate) mod pages;
pub(crate) mod pictures;
pub(crate) mod runbooks;
