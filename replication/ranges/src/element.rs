//! The encoding of elements in pages. Pages never outlive their process, so it is not a storage format.

/// A value with an encoding of fixed length. A struct implements it by delegating to a tuple.
pub trait Element: Copy {
    /// The length of the encoding in bytes.
    const BYTES: usize;

    /// Writes the encoding to the start of `to`.
    fn encode(self, to: &mut [u8]);

    /// Reads the encoding at the start of `from`.
    fn decode(from: &[u8]) -> Self;
}

impl<const N: usize> Element for [u8; N] {
    const BYTES: usize = N;

    #[inline]
    fn encode(self, to: &mut [u8]) {
        to[..N].copy_from_slice(&self);
    }

    #[inline]
    fn decode(from: &[u8]) -> Self {
        let mut bytes = [0; N];
        bytes.copy_from_slice(&from[..N]);
        bytes
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Element for $integer {
            const BYTES: usize = size_of::<Self>();

            #[inline]
            fn encode(self, to: &mut [u8]) {
                self.to_ne_bytes().encode(to);
            }

            #[inline]
            fn decode(from: &[u8]) -> Self {
                Self::from_ne_bytes(Element::decode(from))
            }
        }
    )*};
}

integers!(u8, u32, u64, u128, usize);

impl Element for bool {
    const BYTES: usize = 1;

    fn encode(self, to: &mut [u8]) {
        to[0] = self.into();
    }

    fn decode(from: &[u8]) -> Self {
        from[0] != 0
    }
}

impl<A: Element, B: Element> Element for (A, B) {
    const BYTES: usize = A::BYTES + B::BYTES;

    #[inline]
    fn encode(self, to: &mut [u8]) {
        self.0.encode(to);
        self.1.encode(&mut to[A::BYTES..]);
    }

    #[inline]
    fn decode(from: &[u8]) -> Self {
        (A::decode(from), B::decode(&from[A::BYTES..]))
    }
}

impl<A: Element, B: Element, C: Element> Element for (A, B, C) {
    const BYTES: usize = A::BYTES + B::BYTES + C::BYTES;

    #[inline]
    fn encode(self, to: &mut [u8]) {
        (self.0, (self.1, self.2)).encode(to);
    }

    #[inline]
    fn decode(from: &[u8]) -> Self {
        let (a, (b, c)) = Element::decode(from);
        (a, b, c)
    }
}
