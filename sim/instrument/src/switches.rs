//! Runtime mutation switches. This file is compiled as a crate of the instrumented tree, not as a
//! module of this tool.

use std::cell::Cell;
use std::sync::LazyLock;

const SITES_MAX: usize = 1 << 15;

// Each site has a byte of marks, with one bit for each outcome that has occurred there.
/// The condition was true, or the statement was reached.
const TRUE: u8 = 1;
/// The condition was false.
const FALSE: u8 = 2;
/// The operands of the comparison were equal.
const EQUAL: u8 = 4;

/// The site whose mutant is switched on in this process.
static ACTIVE: LazyLock<Option<usize>> =
    LazyLock::new(|| std::env::var("DETCD_MUTANT").ok()?.parse().ok());

thread_local! {
    static MARKS: [Cell<u8>; SITES_MAX] = const { [const { Cell::new(0) }; SITES_MAX] };
}

/// Returns the marks recorded by this thread, indexed by site.
pub fn marks() -> Vec<u8> {
    MARKS.with(|marks| marks.iter().map(Cell::get).collect())
}

/// Records an outcome at a site. Returns whether the site's mutant is active.
fn mark(site: usize, mark: u8) -> bool {
    MARKS.with(|marks| marks[site].set(marks[site].get() | mark));
    *ACTIVE == Some(site)
}

/// Whether the mutant of this site is active.
#[inline(never)]
pub fn on(site: usize) -> bool {
    mark(site, TRUE)
}

/// Returns `value`, negated if this site's mutant is active.
#[inline(never)]
pub fn flip(site: usize, value: bool) -> bool {
    let is_active = mark(site, if value { TRUE } else { FALSE });
    if is_active { !value } else { value }
}

#[inline(never)]
fn bound(site: usize, value: bool, is_equal: bool) -> bool {
    let mut marks = if value { TRUE } else { FALSE };
    if is_equal {
        marks |= EQUAL;
    }

    let is_active = mark(site, marks);
    if is_active && is_equal { !value } else { value }
}

macro_rules! comparison {
    ($name:ident, $operator:tt) => {
        /// A comparison whose mutant inverts the result for equal operands.
        pub fn $name<A: PartialOrd<B> + ?Sized, B: ?Sized>(site: usize, a: &A, b: &B) -> bool {
            bound(site, a $operator b, a == b)
        }
    };
}

comparison!(lt, <);
comparison!(le, <=);
comparison!(gt, >);
comparison!(ge, >=);
