//! The room that a queue has for new messages under a length limit that refuses publishes (§4.8).

/// The remaining room. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Room {
    /// How many more messages may wait in the queue.
    pub messages: u64,
    /// How many more bytes of bodies may wait.
    pub bytes: u64,
    /// How many of the next messages go to consumers without waiting, and so use no room.
    pub for_consumers: u64,
    /// Whether a body of any size fits while any bytes are left.
    pub admits_oversize: bool,
}

impl Room {
    /// Takes the room for a message with a body of this many bytes. Returns false if it does not fit.
    pub fn take(&mut self, body: u64) -> bool {
        let needed = if self.admits_oversize { 1 } else { body };
        if self.messages == 0 || self.bytes < needed {
            return false;
        }
        if self.for_consumers > 0 {
            self.for_consumers -= 1;
        } else {
            self.messages -= 1;
            self.bytes = self.bytes.saturating_sub(body);
        }
        true
    }
}
