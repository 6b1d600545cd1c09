//! Transactions. Their frames are kept in the connection until the commit, which first authorizes and routes all
//! publishes, then sends them, and settles the deliveries only when all publishes are confirmed.

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_client_layer::ChannelError;
use warren_client_layer::channel::{Disposition, Publish};
use warren_client_layer::context::Uncommitted;
use warren_stomp::{Command, Frame};

use super::Session;
use super::steps::Step;
use crate::fault::Fault;
use crate::subscriptions::MessageId;

/// The maximum number of open transactions of a connection.
const MAX_TRANSACTIONS: usize = 128;

/// The effect of one frame.
#[derive(Debug)]
pub(super) enum Action {
    Publish(Publish),
    Settle(MessageId, Disposition),
}

#[derive(Debug, Default)]
pub(super) struct Transaction {
    /// Each with the receipt of its frame.
    actions: Vec<(Action, Option<Vec<u8>>)>,
    /// The memory that `actions` retains, in bytes.
    size: usize,
    memory: Uncommitted,
}

/// The open transactions by name.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    open: FxHashMap<Box<[u8]>, Transaction>,
    /// The sum of their sizes.
    size: usize,
}

fn name(frame: &Frame) -> Result<&[u8], Fault> {
    frame.header("transaction").ok_or_else(|| Fault::new("Missing transaction", "the header 'transaction' is required"))
}

fn unknown() -> Fault {
    Fault::new("Bad transaction", "no open transaction has this name")
}

impl Transactions {
    pub(super) fn begin(&mut self, frame: &Frame) -> Result<(), Fault> {
        let name = name(frame)?;
        if self.open.contains_key(name) {
            return Err(Fault::new("Bad transaction", "a transaction with this name is already open"));
        }
        if self.open.len() == MAX_TRANSACTIONS {
            let detail = format_args!("a connection may have at most {MAX_TRANSACTIONS} open transactions");
            return Err(Fault::of_code("NOT_ALLOWED", detail));
        }
        self.open.insert(name.into(), Transaction::default());
        Ok(())
    }

    /// Checks that the frame's transaction is open.
    pub(super) fn check(&self, frame: &Frame) -> Result<(), Fault> {
        self.open.get(name(frame)?).map(drop).ok_or_else(unknown)
    }

    /// Removes the frame's transaction.
    pub(super) fn end(&mut self, frame: &Frame) -> Result<Transaction, Fault> {
        let transaction = self.open.remove(name(frame)?).ok_or_else(unknown)?;
        self.size -= transaction.size;
        Ok(transaction)
    }

    /// Whether a frame adds to an open transaction.
    pub(super) fn includes(&self, frame: &Frame) -> bool {
        matches!(frame.command, Command::Send | Command::Ack | Command::Nack) && self.check(frame).is_ok()
    }
}

impl Session {
    pub(super) fn add_to_transaction(&mut self, frame: &Frame, mut action: Action) -> Result<(), Fault> {
        let Transactions { open, size: total } = &mut self.transactions;
        let transaction = open.get_mut(name(frame)?).ok_or_else(unknown)?;
        let size = size_of::<(Action, Option<Vec<u8>>)>() + frame.size();
        let budget = self.connection.context.settings().transaction_budget;
        if *total + size > budget {
            return Err(ChannelError::TransactionTooLarge(budget).into());
        }
        transaction.memory.grow_to(&self.connection.context, transaction.size + size)?;
        if let Action::Publish(publish) = &mut action {
            // Copied, because a slice would keep the read buffer alive.
            publish.body = Bytes::copy_from_slice(&publish.body);
            self.connection.mark_publisher();
        }
        transaction.actions.push((action, frame.header("receipt").map(<[u8]>::to_vec)));
        transaction.size += size;
        *total += size;
        Ok(())
    }

    pub(super) fn commit(&mut self, frame: &Frame) -> Result<(), Fault> {
        let mut staged = Vec::new();
        let mut receipts = Vec::new();
        let mut settled = Vec::new();
        for (action, receipt) in self.transactions.end(frame)?.actions {
            match action {
                Action::Publish(publish) => staged.push(Step::Stage(publish)),
                Action::Settle(id, disposition) => {
                    self.state.subscriptions.check(&id)?;
                    settled.push(Step::Settle(id, disposition));
                }
            }
            receipts.extend(receipt.map(Step::Receipt));
        }
        let steps = &mut self.state.steps;
        if !staged.is_empty() {
            // Queues keep the order only within a channel, and the commit has its own.
            steps.push_back(Step::AwaitConfirms);
            steps.extend(staged.into_iter().chain([Step::Commit]));
        }
        steps.extend(receipts.into_iter().chain(Step::receipt(frame)).chain(settled));
        Ok(())
    }
}
