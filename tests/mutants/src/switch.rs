//! Selects the active mutation at run time. Each function behaves as its name says unless its
//! mutation is enabled, and consults the switch only when the mutation would change the result.

use std::fs::File;
use std::io::Write;
use std::sync::LazyLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

static ON: LazyLock<u32> = LazyLock::new(|| {
    let text = std::env::var("KINGBUS_MUTANT");
    text.map_or(0, |text| text.parse().expect("the number of a change"))
});

/// The file that records the ID of each switch that is consulted.
static REACHED: LazyLock<Option<File>> = LazyLock::new(|| {
    let path = std::env::var_os("KINGBUS_REACHED")?;
    Some(File::options().append(true).open(path).expect("it was made"))
});

/// The switches that have been consulted and are off.
static OFF: [AtomicBool; 1 << 16] = [const { AtomicBool::new(false) }; 1 << 16];

#[inline]
pub fn on(change: u32) -> bool {
    !OFF[change as usize].load(Relaxed) && look_up(change)
}

#[cold]
fn look_up(change: u32) -> bool {
    if let Some(mut file) = REACHED.as_ref() {
        file.write_all(&change.to_le_bytes()).expect("there is space");
    }
    OFF[change as usize].store(*ON != change, Relaxed);
    *ON == change
}

#[inline]
pub fn eq<A: PartialEq<B> + ?Sized, B: ?Sized>(change: u32, a: &A, b: &B) -> bool {
    (a == b) != on(change)
}

#[inline]
pub fn ne<A: PartialEq<B> + ?Sized, B: ?Sized>(change: u32, a: &A, b: &B) -> bool {
    (a != b) != on(change)
}

#[inline]
pub fn lt<A: PartialOrd<B> + ?Sized, B: ?Sized>(change: u32, a: &A, b: &B) -> bool {
    a < b || a == b && on(change)
}

#[inline]
pub fn le<A: PartialOrd<B> + ?Sized, B: ?Sized>(change: u32, a: &A, b: &B) -> bool {
    a < b || a == b && !on(change)
}

#[inline]
pub fn gt<A: PartialOrd<B> + ?Sized, B: ?Sized>(change: u32, a: &A, b: &B) -> bool {
    a > b || a == b && on(change)
}

#[inline]
pub fn ge<A: PartialOrd<B> + ?Sized, B: ?Sized>(change: u32, a: &A, b: &B) -> bool {
    a > b || a == b && !on(change)
}

#[inline]
pub fn min<T: Ord>(change: u32, a: T, b: T) -> T {
    if a != b && on(change) { a.max(b) } else { a.min(b) }
}

#[inline]
pub fn max<T: Ord>(change: u32, a: T, b: T) -> T {
    if a != b && on(change) { a.min(b) } else { a.max(b) }
}

#[inline]
pub fn any<I: Iterator>(change: u32, mut all: I, is: impl FnMut(I::Item) -> bool) -> bool {
    if on(change) { all.all(is) } else { all.any(is) }
}

#[inline]
pub fn all<I: Iterator>(change: u32, mut all: I, is: impl FnMut(I::Item) -> bool) -> bool {
    if on(change) { all.any(is) } else { all.all(is) }
}
