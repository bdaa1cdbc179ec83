//! An empty crate whose manifest turns on features of dependencies.
//!
//! Cargo compiles a crate once for each set of features, and with it all that depends on it. The
//! server, the tools and the tests would each ask for a slightly different set. Because they all
//! depend on this crate, they ask for the same one, and share one build. They import it as `_`,
//! or Cargo would report the dependency as unused.
