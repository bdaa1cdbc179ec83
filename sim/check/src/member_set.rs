//! Sets of members, which are identified by their slots in the simulator.

/// A set of members: bit n stands for member n.
pub type MemberSet = u64;

/// Whether a member is in a set.
pub fn has(set: MemberSet, member: usize) -> bool {
    set >> member & 1 == 1
}

/// The members of a set, in order.
pub fn each(set: MemberSet) -> impl Iterator<Item = usize> {
    let end = MemberSet::BITS - set.leading_zeros();
    (0..end as usize).filter(move |member| has(set, *member))
}
