//! Reports the branches that only a race or a fault leads to. A random test that never reaches one of them has not tested
//! it, so `make soak` finds their names in the source code, and requires each.

use std::sync::OnceLock;

type Observer = Box<dyn Fn(&'static str) + Send + Sync>;

static OBSERVER: OnceLock<Observer> = OnceLock::new();

/// Marks a rare branch. `name` must be a literal.
#[cold]
pub fn reached(name: &'static str) {
    if let Some(observer) = OBSERVER.get() {
        observer(name);
    }
}

/// Calls `observer` for every rare branch that this process reaches from now on. A process keeps its first observer.
pub fn observe(observer: impl Fn(&'static str) + Send + Sync + 'static) {
    OBSERVER.get_or_init(|| Box::new(observer));
}
