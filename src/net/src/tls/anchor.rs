//! Links established connections to the trusted CA that verified them.

use crate::tls::certificate::Certificate;
use crate::tls::chain::Roots;
use detcd_env::locks::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// The trusted CA that verified one or more established connections.
#[derive(Debug)]
pub(crate) struct Anchor {
    pub(super) ca: Certificate,
    is_withdrawn: AtomicBool,
}

impl Anchor {
    pub(super) fn new(ca: Certificate) -> Arc<Anchor> {
        Arc::new(Anchor { ca, is_withdrawn: AtomicBool::new(false) })
    }

    /// Whether the connections must end.
    pub(super) fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(Ordering::Relaxed)
    }

    pub(super) fn withdraw(&self) {
        self.is_withdrawn.store(true, Ordering::Relaxed);
    }

    /// Whether `trusted` lacks this CA. A CA that was renewed with the same key and name is the
    /// same CA.
    pub(super) fn is_missing_from(&self, trusted: &Roots) -> bool {
        let identity = |ca: &Certificate| (ca.0.subject().der(), ca.key());
        !trusted.all().any(|ca| *ca == self.ca)
            && !trusted.all().any(|ca| identity(ca) == identity(&self.ca))
    }
}

/// The anchors of a port's inbound connections. Connections with the same CA share one, so the cost
/// of a check does not depend on their number.
#[derive(Debug, Default)]
pub(crate) struct InboundAnchors(Mutex<Vec<Weak<Anchor>>>);

impl InboundAnchors {
    /// Returns the anchor for a new connection that `ca` has verified.
    pub(super) fn get(&self, ca: &Certificate) -> Arc<Anchor> {
        if let Some(anchor) = self.in_use().into_iter().find(|anchor| anchor.ca == *ca) {
            return anchor;
        }
        let anchor = Anchor::new(ca.clone());
        self.0.lock().push(Arc::downgrade(&anchor));
        anchor
    }

    /// The anchors of open connections that have not been withdrawn.
    pub(super) fn in_use(&self) -> Vec<Arc<Anchor>> {
        let mut anchors = self.0.lock();
        anchors.retain(|anchor| anchor.upgrade().is_some_and(|anchor| !anchor.is_withdrawn()));
        anchors.iter().filter_map(Weak::upgrade).collect()
    }
}
