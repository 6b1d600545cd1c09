//! Decides when to send a heartbeat and when a silent client is dead.

/// A client is dead after this many silent ticks. A tick is half of the heartbeat timeout.
const MAX_SILENT_TICKS: u32 = 4;

/// The traffic in both directions since the last tick.
#[derive(Debug)]
pub struct Heartbeat {
    has_read: bool,
    silent_ticks: u32,
    /// The total of bytes sent at the last tick.
    sent: u64,
}

impl Default for Heartbeat {
    fn default() -> Self {
        Self { has_read: true, silent_ticks: 0, sent: 0 }
    }
}

impl Heartbeat {
    /// Records that the client has sent something.
    pub fn on_read(&mut self) {
        self.has_read = true;
    }

    /// Whether nothing was sent since the last tick. `sent` is the total in bytes.
    pub fn is_due(&mut self, sent: u64) -> bool {
        std::mem::replace(&mut self.sent, sent) == sent
    }

    /// Counts a tick, and returns whether the client has been silent for too long. Silence does not count while the
    /// broker is not reading.
    pub fn has_expired(&mut self, is_reading: bool) -> bool {
        let is_silent = !std::mem::take(&mut self.has_read) && is_reading;
        self.silent_ticks = if is_silent { self.silent_ticks + 1 } else { 0 };
        self.silent_ticks >= MAX_SILENT_TICKS
    }
}
