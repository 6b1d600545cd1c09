//! The retention of a stream. Its log is limited in size and age. Under RabbitMQ's rules, the newest part is always kept.

/// The limits of a stream's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// `x-max-length-bytes`: the size of the log in bytes.
    pub max_bytes: Option<u64>,
    /// `x-max-age`: the age of messages in milliseconds.
    pub max_age: Option<u64>,
}

/// A part of a stream's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The offset of its first message.
    pub first: u64,
    /// The size of the log from here to its end, in bytes.
    pub bytes: u64,
    /// The time of its first entry, in milliseconds since 1970; never before that of earlier spans.
    pub time: u64,
}

/// The part of a stream that must be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Excess {
    /// The first message to keep.
    pub keep_from: u64,
    /// Whether any span is removed only because of the size limit.
    pub too_large: bool,
}

impl Retention {
    /// Whether anything is ever dropped.
    #[must_use]
    pub fn is_bounded(&self) -> bool {
        self.max_bytes.is_some() || self.max_age.is_some()
    }

    /// The part to remove at `now`, in milliseconds since 1970, if any.
    ///
    /// `spans` are ascending and without gaps. Only whole spans are removed: those that exceed the size limit, and
    /// those whose successor is also too old, so that no message younger than the limit is removed. The last span is
    /// always kept. At most two spans beyond the removed ones are examined.
    pub fn excess(&self, now: u64, spans: impl IntoIterator<Item = Span>) -> Option<Excess> {
        let oldest = self.max_age.map(|age| now.saturating_sub(age));
        let mut spans = spans.into_iter();
        let mut span = spans.next()?;
        let mut excess: Option<Excess> = None;
        for next in spans {
            let too_large = self.max_bytes.is_some_and(|limit| span.bytes > limit);
            let too_old = oldest.is_some_and(|oldest| next.time <= oldest);
            if !too_large && !too_old {
                break;
            }
            // Later spans are younger, so once one is not too old, only the size matters.
            excess = Some(Excess { keep_from: next.first, too_large: !too_old });
            span = next;
        }
        excess
    }
}

/// Kafka's rule for the size limit: the first offset to keep, so that as few spans as possible remain with at least
/// `limit` bytes. `spans` are ascending, and `end` is the offset after the last one.
pub fn keep_at_least(limit: u64, spans: impl IntoIterator<Item = Span>, end: u64) -> u64 {
    match limit {
        0 => end,
        _ => spans.into_iter().take_while(|span| span.bytes >= limit).last().map_or(0, |span| span.first),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn kafkas_size_limit_keeps_the_shortest_suffix_that_reaches_it(
            sizes in prop::collection::vec(1u64..100, 1..40),
            limit in 0u64..2_000,
        ) {
            let from = |first: usize| sizes[first..].iter().sum::<u64>();
            let spans = (0..sizes.len()).map(|first| Span { first: first as u64, bytes: from(first), time: 0 });
            let first = keep_at_least(limit, spans, sizes.len() as u64) as usize;
            prop_assert!(from(first) >= limit.min(from(0)));
            prop_assert!(first == sizes.len() || from(first + 1) < limit);
        }

        /// §3: retention keeps the last span, and all messages that are young enough and fit. The remaining spans fit.
        #[test]
        fn only_expired_or_excess_spans_are_removed(
            parts in prop::collection::vec((1u64..9, 1u64..100, 0u64..50), 1..40),
            max_bytes in prop::option::of(0u64..2_000),
            max_age in prop::option::of(0u64..1_000),
            later in 0u64..500,
        ) {
            let total: u64 = parts.iter().map(|(_, bytes, _)| bytes).sum();
            let mut first = 0;
            let mut before = 0;
            let mut time = 1_000;
            let mut spans = Vec::new();
            for (messages, bytes, gap) in parts {
                time += gap;
                spans.push(Span { first, bytes: total - before, time });
                first += messages;
                before += bytes;
            }
            let now = time + later;
            let retention = Retention { max_bytes, max_age };
            let excess = retention.excess(now, spans.iter().copied());
            let keep = excess.map(|excess| excess.keep_from);
            let at = keep.map_or(0, |keep| spans.iter().position(|span| span.first == keep).unwrap_or(usize::MAX));
            prop_assert!(at < spans.len());
            let fits = |n: usize| max_bytes.is_none_or(|limit| spans[n].bytes <= limit);
            let aged = |n: usize| max_age.is_some_and(|age| n + 1 < spans.len() && spans[n + 1].time + age <= now);
            prop_assert_eq!(excess.is_some_and(|excess| excess.too_large), (0..at).any(|n| !aged(n)));
            for n in 0..at {
                prop_assert!(!fits(n) || aged(n), "span {n} goes for no reason");
            }
            if at + 1 < spans.len() {
                prop_assert!(fits(at) && !aged(at), "span {at} should go");
            }
        }
    }
}
