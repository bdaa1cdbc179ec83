//! Checks the structure of the interval tree by visiting every node.

use super::{IntervalTree, KeyRange, NIL, NodeId};

/// Larger trees are too expensive to check after every change.
const CHECKED_MAX: usize = 16;

impl IntervalTree {
    /// If debug assertions are enabled, checks the invariants of [`IntervalTree`].
    pub(super) fn debug_assert_invariants(&self) {
        if !cfg!(debug_assertions) || self.nodes.len() > CHECKED_MAX {
            return;
        }

        let used = self.assert_subtree(self.root, None, None);
        assert_eq!(used + self.free.len(), self.nodes.len(), "a node is neither used nor free");
    }

    /// Checks a subtree, whose ranges must sort strictly between the bounds. Returns its size.
    fn assert_subtree(
        &self,
        at: NodeId,
        lower: Option<&KeyRange>,
        upper: Option<&KeyRange>,
    ) -> usize {
        if at == NIL {
            return 0;
        }

        let node = self.node(at);
        let range = &node.range;
        assert!(!node.slots.is_empty(), "{range:?} has no watcher");
        assert!(lower.is_none_or(|lower| lower < range), "{range:?} not after {lower:?}");
        assert!(upper.is_none_or(|upper| range < upper), "{range:?} not before {upper:?}");

        let mut max_end = &range.end;
        for child in [node.left, node.right].into_iter().filter(|child| *child != NIL) {
            assert!(self.node(child).priority <= node.priority, "{range:?} has a low priority");
            max_end = max_end.max(&self.node(child).max_end);
        }
        assert_eq!(*max_end, node.max_end);

        let left = self.assert_subtree(node.left, lower, Some(range));
        let right = self.assert_subtree(node.right, Some(range), upper);
        left + 1 + right
    }
}
