//! Sizes the credit of a publishing link by bytes, so that a slow queue stops the link before it exhausts the publish
//! budget of the whole connection.

use warren_client_layer::Settings;
use warren_client_layer::quota::Allowance;

/// The maximum of the credit and the unconfirmed messages together.
const MAX_WINDOW: usize = 16_384;
/// The bytes that a link may have unconfirmed, however many links share the budget.
const MIN_SHARE: usize = 256 << 10;
/// The bytes that the publish budget counts per message in addition to its size.
const OVERHEAD: usize = 128;

/// An amount of publishes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Amount {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

impl Amount {
    /// The share of one of a connection's publishing links. All links together use half of the budget. The other half
    /// is for messages that are larger than expected.
    #[inline]
    pub(super) fn share(settings: &Settings, links: usize) -> Self {
        let shares = 2 + 2 * links;
        Self {
            messages: (settings.publish_budget_messages / shares).clamp(1, MAX_WINDOW),
            bytes: (settings.publish_budget / shares).max(MIN_SHARE),
        }
    }

    /// Lowers a share to the link's part of what a quota allows, because a client may use its credit in one burst.
    #[inline]
    pub(super) fn within(self, allowance: Option<Allowance>, links: usize) -> Self {
        let lower = |share: usize, allowed: usize| share.min(allowed.div_ceil(links.max(1)));
        allowance
            .map_or(self, |it| Self { messages: lower(self.messages, it.messages), bytes: lower(self.bytes, it.bytes) })
    }
}

#[derive(Debug, Default)]
pub(super) struct Window {
    /// The moving average of the message size in bytes; `None` before the first message.
    average_size: Option<usize>,
}

impl Window {
    #[inline]
    pub(super) fn on_message(&mut self, bytes: usize) {
        self.average_size = Some(self.average_size.map_or(bytes, |average| (average * 7 + bytes) / 8));
    }

    /// The credit that should replace the client's `credit`, if any.
    #[inline]
    pub(super) fn next_credit(&self, credit: u32, unconfirmed: Amount, share: Amount) -> Option<u32> {
        // The first message may have any size. Its arrival opens the window, without waiting for its queue.
        let Some(size) = self.average_size.map(|size| size + OVERHEAD) else { return (credit == 0).then_some(1) };
        let credit = credit as usize;
        let window = share.bytes.div_ceil(size).min(share.messages);
        let by_bytes = share.bytes.saturating_sub(unconfirmed.bytes).div_ceil(size);
        let available = share.messages.saturating_sub(unconfirmed.messages).min(by_bytes);
        // Credit changes in large steps, which saves frames.
        let is_due = match available.checked_sub(credit) {
            Some(more) => more > window / 4 || credit == 0 && more > window / 16,
            None => credit > 2 * window || unconfirmed.bytes + credit.saturating_mul(size) > 2 * share.bytes,
        };
        is_due.then_some(available as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes that a client sends to a stalled queue, if it sees each change of its credit `lag` messages late.
    fn stalled(sizes: impl Fn(usize) -> usize, lag: usize) -> usize {
        let mut window = Window::default();
        let mut sent = Amount::default();
        let share = Amount::share(&Settings::default(), 1);
        let mut limits = Vec::<usize>::new();
        loop {
            let credit = limits.last().map_or(0, |limit| limit.saturating_sub(sent.messages)) as u32;
            limits.push(sent.messages + window.next_credit(credit, sent, share).unwrap_or(credit) as usize);
            if limits.iter().rev().take(lag + 1).all(|limit| *limit <= sent.messages) {
                return sent.bytes;
            }
            let size = sizes(sent.messages);
            window.on_message(size);
            sent = Amount { messages: sent.messages + 1, bytes: sent.bytes + size + OVERHEAD };
        }
    }

    #[test]
    fn a_stalled_link_fills_its_share_but_not_the_budget() {
        let cases: [fn(usize) -> usize; 5] = [
            |_| 1_000,
            |_| 200_000,
            |_| 10 << 20,
            |nth| if nth < 3 { 10 } else { 1 << 20 },
            |nth| if nth % 100 == 99 { 1 << 20 } else { 10 },
        ];
        for (nth, sizes) in cases.into_iter().enumerate() {
            for lag in [0, 5] {
                let bytes = stalled(sizes, lag);
                assert!((3 << 20..Settings::default().publish_budget).contains(&bytes), "case {nth}: {bytes} bytes");
            }
        }
    }
}
