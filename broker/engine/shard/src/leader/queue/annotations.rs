//! The annotations that consumers add to messages (§6.10). A stored message never changes, so they are kept in notes
//! and applied whenever the message leaves the leader. One hidden annotation counts the message's excused returns.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::{Annotation, Codec, EXCUSED_ANNOTATION, MAX_ANNOTATIONS, Message};
use warren_queue::Rules;
use warren_replication::notes::Note;
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_types::{Index, Offset};

use crate::leader::Log;

/// The notes that may not be committed yet. A released message is delivered again without a commit.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Annotations {
    /// The entry and the message of each note, oldest first.
    proposed: VecDeque<(Index, u64)>,
    /// The last note on each of these messages, with its entry.
    latest: BTreeMap<u64, (Index, Vec<Annotation>)>,
}

impl Annotations {
    /// Merges annotations into those of a message. The oldest are dropped if they exceed the limit.
    pub(super) fn add(&mut self, offset: Offset, mut annotations: Vec<Annotation>, log: &mut Log<'_>) {
        let earlier = self.of(offset, log.queue_state()).unwrap_or_default().iter();
        let kept: Vec<_> = earlier.filter(|(name, _)| annotations.iter().all(|new| new.0 != name)).cloned().collect();
        let mut size = 0;
        annotations.extend(kept);
        annotations.retain(|(name, value)| {
            // Without it, excused returns would count towards the delivery limit.
            if name == EXCUSED_ANNOTATION {
                return true;
            }
            size += name.len() + value.len();
            size <= MAX_ANNOTATIONS
        });
        let entry = log.propose(Proposal::Note(Note::Annotated(offset.0, annotations.clone())));
        self.proposed.push_back((entry, offset.0));
        self.latest.insert(offset.0, (entry, annotations));
    }

    /// The number of a message's returns that were not failed deliveries.
    pub(super) fn excused(&mut self, offset: Offset, state: &QueueState) -> u32 {
        self.of(offset, state).and_then(excused_in).unwrap_or(0)
    }

    /// Replaces the number of a message's excused returns.
    pub(super) fn set_excused(&mut self, offset: Offset, excused: u32, log: &mut Log<'_>) {
        self.add(offset, vec![excused_annotation(excused)], log);
    }

    #[inline]
    pub(crate) fn apply(
        &mut self,
        offset: Offset,
        message: &mut Message,
        rules: &Rules,
        state: &QueueState,
        codec: &dyn Codec,
    ) {
        let annotations = self.of(offset, state);
        if let Some(annotations) = annotations {
            codec.annotate(message, annotations);
        }
        // The annotation also selects the headers of RabbitMQ 4.3, so every message that was delivered before needs it.
        let has_history = || annotations.is_some() || state.count(offset) > 0;
        if rules.follows_4_3() && has_history() && annotations.and_then(excused_in).is_none() {
            codec.annotate(message, &[excused_annotation(0)]);
        }
    }

    #[inline]
    fn of<'a>(&'a mut self, offset: Offset, state: &'a QueueState) -> Option<&'a [Annotation]> {
        while let Some((entry, of)) = self.proposed.pop_front_if(|(entry, _)| *entry <= state.applied().index) {
            if self.latest.get(&of).is_some_and(|(latest, _)| *latest == entry) {
                self.latest.remove(&of);
            }
        }
        match self.latest.get(&offset.0) {
            Some((_, annotations)) => Some(annotations),
            None => state.notes()?.annotations(offset.0),
        }
    }
}

fn excused_in(annotations: &[Annotation]) -> Option<u32> {
    let (_, value) = annotations.iter().find(|(name, _)| name == EXCUSED_ANNOTATION)?;
    value.first_chunk().copied().map(u32::from_be_bytes)
}

fn excused_annotation(excused: u32) -> Annotation {
    (EXCUSED_ANNOTATION.into(), Bytes::copy_from_slice(&excused.to_be_bytes()))
}
