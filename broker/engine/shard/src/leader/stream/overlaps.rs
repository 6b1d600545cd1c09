//! Keeps deduplication exact for batches whose messages each have a sequence number of their producer (§4.10).
//!
//! The log accepts or drops a batch as a whole, by its last sequence number. That is exact if even the first number is
//! above all that the producer has sent before. Any other batch is replaced by its messages, which are judged one by
//! one. They keep their places in the session, and one proposal is one entry, so the entry node sees no difference.

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_message::{Codec, Message, Producer, Sender};
use warren_replication::producers::Producers;

/// Removes the sequence numbers from the batches, and splits those that may repeat a message. `senders` has the senders of
/// the first messages, and `known` is the state that the messages will be judged against.
pub(super) fn split(
    messages: &mut Vec<(u64, Message)>,
    senders: &mut Vec<Sender>,
    known: Option<&Producers>,
    codec: &dyn Codec,
) {
    if !messages.iter().any(|(_, message)| message.has_sequences()) {
        return;
    }
    // For each producer, an upper bound of the sequence number that it will have when the next message is judged.
    let mut highest = FxHashMap::<Bytes, Option<u64>>::default();
    let stored = |name: &[u8]| known.map_or(Some(u64::MAX), |known| known.get(name)?.last_sequence());
    let all_senders = std::mem::take(senders).into_iter().chain(std::iter::repeat_with(Sender::default));
    for ((place, mut message), sender) in std::mem::take(messages).into_iter().zip(all_senders) {
        let sequences = message.take_sequences();
        if let Some(producer) = &sender.producer {
            let highest = highest.entry(producer.name.clone()).or_insert_with(|| stored(&producer.name));
            let overlaps = sequences.clone().next().is_some_and(|first| Some(first) <= *highest);
            *highest = (*highest).max(Some(producer.sequence));
            if overlaps && let Ok(singles) = codec.split(&message) {
                for ((place, single), sequence) in (place..).zip(singles).zip(sequences) {
                    messages.push((place, single));
                    let producer = Some(Producer { sequence, ..producer.clone() });
                    senders.push(Sender { producer, ..Sender::default() });
                }
                continue;
            }
        }
        messages.push((place, message));
        senders.push(sender);
    }
}
