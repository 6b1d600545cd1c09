//! Stored histories for the simulators.
//!
//! A *history* is the complete input of one run: its configuration, its faults with their times, and a *jitter*, which
//! seeds the remaining choices, such as the delay of each message. A simulator's generator derives a history from a
//! seed, but takes no part in running it.
//!
//! - `file.rs`: the JSON form of a history
//! - `rng.rs`: the random generator
//! - `shrink.rs`: removes the parts that a failure does not need
//! - `proof.rs`: checks that a stored history exposes a mutation, and records such histories
//! - `table.rs`: writes the tables of docs/internals/PROOF.md

#![allow(clippy::expect_used, clippy::panic)]

mod file;
mod proof;
mod rng;
mod shrink;
mod table;

use std::fmt::{self, Debug, Display};

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use file::{Sparse, from_environment, from_text, to_text};
pub use proof::{Proof, check_declarations};
pub use rng::Rng;
pub use shrink::shrink;
pub use table::{list, replace_table};

/// The input of one simulated run. It must serialize to a map, in which missing keys have their default value.
pub trait History: Clone + Default + Serialize + DeserializeOwned {
    /// The same history with another jitter.
    #[must_use]
    fn with_jitter(&self, jitter: u64) -> Self;
}

/// A failed check of a simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation<K> {
    /// The property that was violated.
    pub kind: K,
    /// The details.
    pub text: String,
}

impl<K> Violation<K> {
    /// Prefixes the details with the place or time at which the violation was found.
    #[must_use]
    pub fn at(self, place: impl Display) -> Self {
        Self { text: format!("{place}: {}", self.text), ..self }
    }
}

impl<K: Debug> Display for Violation<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.text)
    }
}

/// Creates a [`Violation`] from a variant of the caller's `Kind` and the arguments of `format!`.
#[macro_export]
macro_rules! violation {
    ($kind:ident, $($text:tt)*) => {
        $crate::Violation { kind: Kind::$kind, text: format!($($text)*) }
    };
}

/// Declares the violations that each mutation must cause, as variants of the caller's `Mutation` and `Kind`.
///
/// Defines the table `EXPECTED`, and one test per mutation that calls the caller's `prove(mutation, kinds)`.
#[macro_export]
macro_rules! mutations {
    ($($name:ident => $($kind:ident)|+,)*) => {
        const EXPECTED: &[(Mutation, &[Kind])] = &[$((Mutation::$name, &[$(Kind::$kind),+])),*];
        $(
            #[test]
            #[allow(non_snake_case)]
            fn $name() {
                prove(Mutation::$name, &[$(Kind::$kind),+]);
            }
        )*
    };
}
