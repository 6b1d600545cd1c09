//! Changes the priorities of the messages that a queue already has.

use std::hash::Hash;

use super::Queue;

impl<K: Copy + Eq + Hash> Queue<K> {
    /// Gives all messages the lowest priority. If they are then [raised](Self::raise) oldest first, no message overtakes
    /// an older one of the same priority.
    pub fn clear_priorities(&mut self) {
        self.ready.flatten();
        self.delayed.messages.flatten();
        self.holds.values_mut().for_each(|hold| hold.lane = 0);
    }

    /// Sets the priority of a message that has the lowest one. One that was moved to the back stays there.
    pub fn raise(&mut self, offset: u64, priority: u8) {
        if let Some(hold) = self.holds.get_mut(&offset) {
            hold.lane = priority;
        } else if self.ready.all().place(offset) == Some((0, None)) {
            self.ready.remove(offset);
            self.ready.insert(offset, priority);
        } else if self.delayed.messages.remove(offset).is_some() {
            self.delayed.messages.up_to(priority);
            self.delayed.messages.insert(offset, priority);
        } else {
            self.ready.set_requeued_lane(offset, priority);
        }
    }
}
