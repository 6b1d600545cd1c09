//! The open transactions of a connection (part 4). Any link of the connection can add to them, and the link that
//! declared one discharges it.

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_amqp10::condition;
use warren_amqp10::messaging::DeliveryState;
use warren_client_layer::channel::SharedTransaction;
use warren_client_layer::context::Context;

use crate::fault::Fault;

/// The most open transactions of one coordinator link.
const MAX_OPEN: usize = 16;

#[derive(Debug)]
pub(crate) struct Transaction {
    pub(crate) work: SharedTransaction,
    /// The channel number of its coordinator link.
    coordinator: u16,
    /// The number of its messages that links have received but not yet routed. The commit waits for them.
    pub(crate) deferred: usize,
    /// Why it can only be rolled back. Clients commit without waiting for the outcomes of their publishes.
    pub(crate) failure: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Transactions {
    open: FxHashMap<Bytes, Transaction>,
    declared: u64,
    /// The channel numbers of the coordinator links that may continue a commit.
    pub(crate) woken: Vec<u16>,
}

/// The ID of the transaction that a delivery belongs to.
#[inline]
pub(crate) fn id_of(state: Option<&DeliveryState>) -> Option<&Bytes> {
    if let DeliveryState::Transactional(state) = state? { Some(&state.txn_id) } else { None }
}

pub(crate) fn unknown() -> Fault {
    Fault::link(condition::TRANSACTION_UNKNOWN_ID, "unknown transaction")
}

impl Transactions {
    pub(crate) fn declare(&mut self, coordinator: u16) -> Result<Bytes, Fault> {
        if self.open.values().filter(|it| it.coordinator == coordinator).count() == MAX_OPEN {
            let text = format_args!("the link has reached its limit of {MAX_OPEN} open transactions");
            return Err(Fault::link(condition::RESOURCE_LIMIT_EXCEEDED, text));
        }
        self.declared += 1;
        let id = Bytes::from(self.declared.to_string());
        let work = SharedTransaction::default();
        self.open.insert(id.clone(), Transaction { work, coordinator, deferred: 0, failure: None });
        Ok(id)
    }

    pub(crate) fn get(&mut self, id: &Bytes) -> Result<&mut Transaction, Fault> {
        self.open.get_mut(id).ok_or_else(unknown)
    }

    /// A transaction that this coordinator link has declared.
    pub(crate) fn get_own(&mut self, id: &Bytes, coordinator: u16) -> Result<&mut Transaction, Fault> {
        self.open.get_mut(id).filter(|it| it.coordinator == coordinator).ok_or_else(unknown)
    }

    pub(crate) fn remove(&mut self, id: &Bytes) -> SharedTransaction {
        self.open.remove(id).map(|it| it.work).unwrap_or_default()
    }

    /// Makes a transaction fail when it is committed.
    pub(crate) fn fail(&mut self, id: &Bytes, why: impl ToString) {
        if let Some(transaction) = self.open.get_mut(id) {
            transaction.failure.get_or_insert_with(|| why.to_string());
        }
    }

    /// Counts a message that a link routes later, or has now taken up again.
    #[inline]
    pub(crate) fn set_deferred(&mut self, state: Option<&DeliveryState>, is_deferred: bool) {
        let Some(transaction) = id_of(state).and_then(|id| self.open.get_mut(id)) else { return };
        if is_deferred {
            transaction.deferred += 1;
        } else {
            transaction.deferred = transaction.deferred.saturating_sub(1);
            self.woken.extend((transaction.deferred == 0).then_some(transaction.coordinator));
        }
    }

    /// Rolls back the transactions of a closing coordinator link, and fails those that settle a closing link's deliveries.
    pub(crate) fn on_link_closed(&mut self, ctx: &mut Context, number: u16) {
        self.open.extract_if(|_, it| it.coordinator == number).for_each(|(_, it)| it.work.abort(ctx));
        for transaction in self.open.values_mut() {
            if transaction.work.forget_channel(number) {
                transaction
                    .failure
                    .get_or_insert_with(|| "a link was detached, which requeued its messages".to_owned());
            }
        }
    }
}
