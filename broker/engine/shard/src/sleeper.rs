//! State that is serialized while it is unused. The parts of an idle queue are mostly empty maps and small numbers:
//! kilobytes as structs, and a few hundred bytes when serialized.
//!
//! Every field is serialized, so a part wakes unchanged, and no rule has to know about sleep. The bytes never leave the
//! process, so their format has no version.

use std::cell::OnceCell;
use std::ops::{Deref, DerefMut};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Larger values stay awake, which bounds the time to pack and to wake.
const MAX_PACKED_BYTES: usize = 4 << 10;

/// A boxed value that can be put to sleep, and wakes when it is used.
#[derive(Debug)]
pub(crate) struct Sleeper<T> {
    awake: OnceCell<Box<T>>,
    /// Kept until the value is changed, so that one which was only read falls asleep again for free.
    packed: Option<Box<[u8]>>,
}

impl<T: Serialize + DeserializeOwned> Sleeper<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { awake: Box::new(value).into(), packed: None }
    }

    /// Packs the value, unless it is too large.
    pub(crate) fn sleep(&mut self) {
        if self.packed.is_none() {
            self.packed =
                postcard::to_slice(&**self, &mut [0; MAX_PACKED_BYTES]).ok().map(|packed| Box::from(&*packed));
        }
        self.sleep_if_unchanged();
    }

    /// Frees the spare capacity of the value's maps and lists by cloning it, unless it is too large to sleep.
    pub(crate) fn shrink(&mut self)
    where
        T: Clone,
    {
        if postcard::to_slice(&**self, &mut [0; MAX_PACKED_BYTES]).is_ok() {
            **self = T::clone(self);
        }
    }

    /// Goes back to sleep if it was woken only to be read.
    pub(crate) fn sleep_if_unchanged(&mut self) {
        if self.packed.is_some() {
            self.awake.take();
        }
    }

    /// Reads the value without waking it.
    pub(crate) fn peek<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        match self.awake.get() {
            Some(value) => read(value),
            None => read(&self.unpack()),
        }
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.awake.get().is_none()
    }

    pub(crate) fn into_inner(mut self) -> T {
        *self.awake.take().unwrap_or_else(|| self.unpack())
    }

    #[cold]
    #[expect(clippy::expect_used, reason = "derived code reads what derived code has written")]
    fn unpack(&self) -> Box<T> {
        postcard::from_bytes(self.packed.as_deref().unwrap_or_default()).expect("what `sleep` has packed")
    }
}

impl<T: Serialize + DeserializeOwned> Deref for Sleeper<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.awake.get_or_init(|| self.unpack())
    }
}

impl<T: Serialize + DeserializeOwned> DerefMut for Sleeper<T> {
    #[expect(clippy::expect_used, reason = "`OnceCell::get_mut_or_init` is not stable")]
    fn deref_mut(&mut self) -> &mut T {
        self.awake.get_or_init(|| self.unpack());
        self.packed = None;
        self.awake.get_mut().expect("it was just woken")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sleep_loses_no_change(steps in prop::collection::vec((0..4, 0..2 * MAX_PACKED_BYTES, any::<u8>()), 0..30)) {
            let mut sleeper = Sleeper::new(Vec::new());
            let mut plain = Vec::new();
            for (step, length, byte) in steps {
                match step {
                    0 => {
                        sleeper.sleep();
                        // Two bytes hold the length.
                        prop_assert_eq!(sleeper.is_asleep(), plain.len() + 2 <= MAX_PACKED_BYTES);
                    }
                    1 => sleeper.sleep_if_unchanged(),
                    2 => prop_assert_eq!(&*sleeper, &plain),
                    _ => {
                        sleeper.resize(length, byte);
                        plain.resize(length, byte);
                    }
                }
            }
            prop_assert_eq!(sleeper.into_inner(), plain);
        }
    }
}
