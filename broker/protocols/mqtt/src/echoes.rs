//! Keeps a client's own message behind the `PUBACK` or `PUBREC` of its publish.
//!
//! An *echo* is a QoS 1 or 2 message that matches a subscription of its publisher. It can be ready before its answer,
//! which also waits for all other queues. Echoes and answers both keep the order of the publishes, so it is enough to count
//! them. An echo never waits for more than the answers that are outstanding.

use warren_convert::mqtt::Publication;

use crate::subscriptions::{Path, Paths};

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    unanswered: u32,
    /// The echoes that may be sent although others are unanswered.
    answered: u32,
}

/// The echoes of one connection, by [`Path`].
#[derive(Debug)]
pub(crate) struct Echoes {
    publisher: u64,
    counts: [Counts; 2],
}

impl Echoes {
    pub(crate) fn new(publisher: u64) -> Self {
        Self { publisher, counts: Default::default() }
    }

    fn on(&mut self, paths: Paths) -> impl Iterator<Item = &mut Counts> {
        self.counts.iter_mut().zip(paths).filter_map(|(counts, is_taken)| is_taken.then_some(counts))
    }

    /// Records a publish that will return on these paths.
    #[inline]
    pub(crate) fn on_routed(&mut self, paths: Paths) {
        for counts in self.on(paths) {
            // Earlier echoes may have been dropped, and must not vouch for later ones.
            if counts.unanswered == 0 {
                counts.answered = 0;
            }
            counts.unanswered += 1;
        }
    }

    /// Records the answer to such a publish.
    #[inline]
    pub(crate) fn on_answered(&mut self, paths: Paths) {
        for counts in self.on(paths) {
            *counts = Counts { unanswered: counts.unanswered - 1, answered: counts.answered.saturating_add(1) };
        }
    }

    /// Whether these messages may be sent now. If so, the caller must send them.
    #[inline]
    pub(crate) fn admit<'a>(&mut self, path: Path, messages: impl Iterator<Item = Publication<'a>>) -> bool {
        let counts = &mut self.counts[path as usize];
        if counts.unanswered == 0 {
            return true;
        }
        let echoes = messages.filter(|message| message.publisher == self.publisher && message.qos > 0).count();
        counts.answered.checked_sub(echoes as u32).map(|left| counts.answered = left).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_answer_admits_one_echo_on_its_own_path() {
        let admit = |echoes: &mut Echoes, path, publisher| {
            echoes.admit(path, [Publication { qos: 1, publisher, ..Publication::default() }].into_iter())
        };
        let mut echoes = Echoes::new(7);
        let queue = [true, false];
        // The first echo is lost.
        echoes.on_routed(queue);
        echoes.on_answered(queue);
        echoes.on_routed(queue);
        echoes.on_routed(queue);
        assert!(!admit(&mut echoes, Path::Queue, 7));
        assert!(admit(&mut echoes, Path::Queue, 8) && admit(&mut echoes, Path::Direct, 7));
        echoes.on_answered(queue);
        assert!(admit(&mut echoes, Path::Queue, 7) && !admit(&mut echoes, Path::Queue, 7));
        echoes.on_answered(queue);
        assert!(admit(&mut echoes, Path::Queue, 7));
    }
}
