//! Keeps a run within the memory that the node's links share.

use warren_amqp_client::{Turn, Uri};

use super::Run;
use crate::ends::Delivery;
use crate::error::LinkError;
use crate::memory::{Allowance, FREE_BYTES, LinkMemory, Usage};
use crate::spool::{self, Spool};

/// A run is stalled after this many ticks at which it had messages and had moved none.
const STALLED_TICKS: u32 = 2;

/// The memory of one run.
pub(super) struct RunMemory {
    /// Covers the run's messages, and the one that is arriving.
    intake: Allowance,
    /// Covers a spooled message until it is published.
    reload: Allowance,
    spool: Spool,
    /// The next message to publish, if it is spooled.
    pub(super) reloading: Option<Delivery>,
    /// Whether the arriving message has its memory. It is then read to its end, because runs that waited with parts of
    /// messages could deadlock.
    pub(super) is_admitted: bool,
    /// The size of the last published message, which stays in memory until all of it is written. Zero from then on.
    pub(super) last_published: usize,
    /// The number of moved messages at the last tick.
    moved: u64,
    stalled_ticks: u32,
    /// Postpones the next attempt to spool until the next tick.
    has_spool_failed: bool,
}

impl RunMemory {
    pub(super) fn new(memory: &LinkMemory, target: &Uri) -> Self {
        Self {
            intake: memory.allowance(target),
            reload: memory.allowance(target),
            spool: Spool::new(memory.spool_directory.clone()),
            reloading: None,
            is_admitted: false,
            last_published: 0,
            moved: 0,
            stalled_ticks: 0,
            has_spool_failed: false,
        }
    }

    /// Whether the source may have sent messages that the run has not taken yet.
    pub(super) fn is_receiving(&self) -> bool {
        self.is_admitted || self.is_waiting()
    }

    /// Whether reading waits for memory.
    pub(super) fn is_waiting(&self) -> bool {
        self.intake.is_waiting()
    }

    /// Waits until requested memory is granted. Cancel safe.
    pub(super) async fn granted(&mut self) {
        tokio::select! {
            biased;
            () = self.reload.granted() => {}
            () = self.intake.granted() => {}
        }
    }
}

impl Run<'_> {
    fn usage(&mut self) -> Usage {
        let memory = &mut self.memory;
        let resident = (self.flow.total_bytes() as usize).saturating_sub(memory.spool.bytes());
        let arriving = if memory.is_admitted { self.source.incoming() } else { 0 };
        let unsent = self.target.connection().unsent();
        if unsent == 0 {
            // Otherwise each later heartbeat would be charged with that size, and idle links could exhaust the pool.
            memory.last_published = 0;
        }
        let output = unsent.max(memory.last_published);
        // The output shares its bodies with the flow.
        let stuck = if memory.stalled_ticks >= STALLED_TICKS { output.saturating_sub(resident) } else { 0 };
        Usage { moving: resident.max(output) - stuck + arriving, stuck }
    }

    /// Updates the reservation, and returns the source's next turn, which reads only if there is memory.
    pub(super) fn source_turn(&mut self, wants_messages: bool) -> Turn {
        let usage = self.usage();
        let incoming = self.source.incoming();
        let RunMemory { intake, is_admitted, .. } = &mut self.memory;
        let was_waiting = intake.is_waiting();
        if !wants_messages || *is_admitted {
            intake.hold(usage);
        } else if !intake.request(usage, incoming) {
            if !was_waiting {
                self.source.connection().shrink();
            }
            return Turn::new(true);
        }
        if !wants_messages {
            return Turn::new(true);
        }
        *is_admitted = incoming > 0;
        // A read is charged only afterwards, and many idle runs can wake up together.
        let is_limited = intake.is_exhausted() || usage.moving + incoming == 0;
        Turn::new(false).reading_at_most(if is_limited { 2 * FREE_BYTES } else { usize::MAX })
    }

    /// Publishes spooled messages, as far as there is memory for them. A draining run publishes no further ones.
    pub(super) async fn reload(&mut self, continues: bool) -> Result<(), LinkError> {
        loop {
            let RunMemory { reloading, reload, .. } = &mut self.memory;
            let granted = reloading.take_if(|delivery| reload.request(Usage::default(), delivery.size() as usize));
            let Some(delivery) = granted else { return Ok(()) };
            self.send(&spool::load(delivery).await.map_err(LinkError::Spool)?)?;
            self.memory.stalled_ticks = 0;
            self.withdraw_requests();
            if continues {
                self.publish()?;
            }
        }
    }

    /// Leaves the queues for memory, so that the run delays no other one while it waits for something else.
    pub(super) fn withdraw_requests(&mut self) {
        let usage = self.usage();
        self.memory.intake.hold(usage);
        self.memory.reload.hold(Usage::default());
    }

    /// Counts the ticks without progress.
    pub(super) fn watch_for_stall(&mut self) {
        let memory = &mut self.memory;
        let moved = self.link.state.total();
        let has_moved = std::mem::replace(&mut memory.moved, moved) != moved;
        let is_empty = self.flow.is_empty() && self.target.is_flushed();
        memory.stalled_ticks = if has_moved || is_empty { 0 } else { memory.stalled_ticks.saturating_add(1) };
        if memory.stalled_ticks == STALLED_TICKS || is_empty && has_moved {
            self.source.connection().shrink();
        }
        memory.has_spool_failed = false;
    }

    /// Spools the run's messages if they do not move while memory is exhausted.
    pub(super) async fn spool_if_stalled(&mut self) {
        let memory = &mut self.memory;
        let has_resident = self.flow.total_bytes() as usize > memory.spool.bytes();
        let is_stalled = memory.stalled_ticks >= STALLED_TICKS || self.flow.is_refused() || self.flow.parked() > 0;
        if is_stalled && has_resident && !memory.has_spool_failed && memory.intake.is_exhausted() {
            let deliveries = self.flow.deliveries_mut().collect();
            if let Err(error) = memory.spool.store(deliveries).await {
                memory.has_spool_failed = true;
                self.link.state.note_error(format!("cannot spool messages: {error}"));
            }
        }
    }
}
