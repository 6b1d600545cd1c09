//! Limits the memory that all channels of a connection hold on the client's behalf: incomplete messages, the publishes of
//! open transactions, and consumers. Each has a limit per channel at most, and a connection has thousands of channels.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::Context;
use crate::error::ChannelError;
use crate::settings::Settings;

/// A part of a connection's budget. Dropping it returns the part.
#[derive(Debug, Default)]
pub struct Retained {
    total: Option<Arc<AtomicUsize>>,
    bytes: usize,
}

impl Retained {
    /// Changes the part to this many bytes.
    ///
    /// # Errors
    /// The part grows, and the connection exceeds its budget.
    #[inline]
    pub fn set(&mut self, ctx: &Context, bytes: usize) -> Result<(), ChannelError> {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes == before {
            return Ok(());
        }
        let total = self.total.get_or_insert_with(|| Arc::clone(ctx.retained.get_or_init(Arc::default)));
        let (change, budget) = (bytes.wrapping_sub(before), budget(ctx.settings()));
        let is_over = total.fetch_add(change, Relaxed).wrapping_add(change) > budget;
        if is_over && bytes > before { Err(ChannelError::RetainsTooMuch(budget)) } else { Ok(()) }
    }
}

impl Drop for Retained {
    fn drop(&mut self) {
        self.total.iter().for_each(|total| _ = total.fetch_sub(self.bytes, Relaxed));
    }
}

fn budget(settings: &Settings) -> usize {
    let largest = settings.transaction_budget.max(usize::try_from(settings.max_message_size).unwrap_or(usize::MAX));
    largest.saturating_mul(4).max(256 << 20)
}
