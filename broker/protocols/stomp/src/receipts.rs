//! Holds each receipt back until all earlier publishes are confirmed.

use std::collections::{BTreeSet, VecDeque};

use bytes::{Buf, BytesMut};
use warren_client_layer::channel::Confirm;
use warren_stomp::{Command, Output};

use crate::fault::Fault;

/// The receipts of one connection, in the order of their frames.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    /// The tag of the last publish.
    published: u64,
    /// All publishes up to this tag are answered.
    answered: u64,
    /// The answered tags above `answered + 1`.
    early: BTreeSet<u64>,
    waiting: VecDeque<Receipt>,
    /// The IDs of `waiting`, concatenated.
    ids: BytesMut,
    /// How many of `waiting` must precede the next delivery.
    causes: usize,
}

#[derive(Debug)]
struct Receipt {
    /// The last publish up to and including the receipt's frame.
    tag: u64,
    id_len: usize,
    is_rejected: bool,
    /// Whether the frame is that publish.
    is_publish: bool,
    /// Whether the frame may cause deliveries on this connection.
    is_cause: bool,
}

impl Receipts {
    /// Records a publish, with its receipt if it has one. With `is_cause`, deliveries wait for the receipt.
    #[inline]
    pub(crate) fn on_publish(&mut self, id: Option<&[u8]>, is_cause: bool) {
        self.published += 1;
        if let Some(id) = id {
            self.add(id, true, is_cause);
        }
    }

    /// Adds the receipt of any other frame.
    pub(crate) fn push(&mut self, id: &[u8], is_cause: bool) {
        self.add(id, false, is_cause);
    }

    #[inline]
    fn add(&mut self, id: &[u8], is_publish: bool, is_cause: bool) {
        self.ids.extend_from_slice(id);
        self.causes += usize::from(is_cause);
        let tag = self.published;
        let id_len = id.len();
        self.waiting.push_back(Receipt { tag, id_len, is_rejected: false, is_publish, is_cause });
    }

    /// As in RabbitMQ, the rejection of a publish without a receipt is not reported.
    pub(crate) fn on_confirm(&mut self, confirm: Confirm) {
        match confirm {
            Confirm::Ack { tag, multiple: true } => self.answered = self.answered.max(tag),
            Confirm::Ack { tag, multiple: false } => drop(self.early.insert(tag)),
            Confirm::Nack { tag } => {
                self.early.insert(tag);
                let index = self.waiting.partition_point(|receipt| receipt.tag < tag);
                if let Some(receipt) = self.waiting.get_mut(index).filter(|it| it.tag == tag && it.is_publish) {
                    receipt.is_rejected = true;
                }
            }
        }
        while let Some(&tag) = self.early.first().filter(|tag| **tag <= self.answered + 1) {
            self.answered = self.answered.max(tag);
            self.early.pop_first();
        }
    }

    /// Writes the receipts that are due.
    ///
    /// # Errors
    /// The next one belongs to a publish that a queue has rejected.
    pub(crate) fn write_due(&mut self, out: &mut Output) -> Result<(), Fault> {
        while let Some(receipt) = self.waiting.pop_front_if(|receipt| receipt.tag <= self.answered) {
            let id = &self.ids[..receipt.id_len];
            if receipt.is_rejected {
                let detail = "a queue rejected the message: it is full or unavailable";
                return Err(Fault::of_code("RESOURCE_ERROR", detail).with_receipt(Some(id)));
            }
            out.frame(Command::Receipt, &[("receipt-id", id)], b"");
            self.ids.advance(receipt.id_len);
            self.causes -= usize::from(receipt.is_cause);
        }
        Ok(())
    }

    /// Whether every publish is answered, and every receipt is written.
    pub(crate) fn is_settled(&self) -> bool {
        self.answered == self.published && self.waiting.is_empty()
    }

    /// Whether a receipt is outstanding that must precede the next delivery.
    #[inline]
    pub(crate) fn holds_deliveries(&self) -> bool {
        self.causes > 0
    }

    /// The memory that waits for an earlier publish, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.ids.len() + self.waiting.len() * size_of::<Receipt>() + self.early.len() * size_of::<u64>()
    }

    /// Frees the buffers if they are empty.
    pub(crate) fn shrink(&mut self) {
        if self.waiting.is_empty() {
            (self.waiting, self.ids) = Default::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The IDs of the receipts that a confirm releases, and whether a rejection follows them.
    fn after(receipts: &mut Receipts, confirm: Confirm) -> (String, bool) {
        let mut out = Output::default();
        receipts.on_confirm(confirm);
        let has_failed = receipts.write_due(&mut out).is_err();
        (String::from_utf8_lossy(out.chunk()).replace("RECEIPT\nreceipt-id:", "").replace(['\n', '\0'], ""), has_failed)
    }

    #[test]
    fn receipts_keep_their_order_whatever_the_order_of_the_confirms() {
        let mut receipts = Receipts::default();
        receipts.on_publish(None, false);
        receipts.push(b"a", true);
        for id in [b"b", b"c", b"d", b"e", b"f"] {
            receipts.on_publish(Some(id), false);
        }
        assert_eq!(after(&mut receipts, Confirm::Ack { tag: 2, multiple: false }), (String::new(), false));
        assert_eq!(after(&mut receipts, Confirm::Nack { tag: 5 }), (String::new(), false));
        assert!(receipts.holds_deliveries());
        assert_eq!(after(&mut receipts, Confirm::Nack { tag: 1 }), ("ab".to_owned(), false));
        assert!(!receipts.is_settled() && !receipts.holds_deliveries());
        assert_eq!(after(&mut receipts, Confirm::Ack { tag: 6, multiple: true }), ("cd".to_owned(), true));
    }
}
