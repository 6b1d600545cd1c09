//! The annotations that consumers add to messages (§6.10). A stored message never changes, so they are kept in notes
//! and applied whenever the message leaves the leader.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use warren_message::{Annotation, Codec, MAX_ANNOTATIONS, Message};
use warren_replication::notes::Note;
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_replication::types::{Index, Offset};

use crate::leading::Log;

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
            size += name.len() + value.len();
            size <= MAX_ANNOTATIONS
        });
        let entry = log.propose(Proposal::Note(Note::Annotated(offset.0, annotations.clone())));
        self.proposed.push_back((entry, offset.0));
        self.latest.insert(offset.0, (entry, annotations));
    }

    #[inline]
    pub(crate) fn apply(&mut self, offset: Offset, message: &mut Message, state: &QueueState, codec: &dyn Codec) {
        if let Some(annotations) = self.of(offset, state) {
            codec.annotate(message, annotations);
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
