//! The end of a run: after the last fault, every queue must recover and drain.

use warren_queue_messages::ReadFrom;
use warren_replication::replica::Replica;

use super::{Event, MS, World};
use crate::clients::{Client, Kind};
use crate::sites::{Link, SITES};
use crate::streams::Reader;

impl World {
    /// Adds one more consumer for each queue, on some node that is up.
    pub(super) fn drainers(&mut self) {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].up.is_some()).collect();
        for queue in self.catalog.queues.keys().copied().collect::<Vec<_>>() {
            if self.oracle.rules(queue).kind == warren_queue::Kind::Delayed {
                continue;
            }
            let Some(node) = self.rng.pick(&up) else { return };
            let Some(process) = self.nodes[node].up.as_ref().map(|up| up.process) else { return };
            let index = self.clients.len();
            let mut client = Client::drain(index, node, process, queue);
            if self.catalog.is_stream(queue) {
                client.kind = Kind::Reader(Reader::new(20, ReadFrom::First));
            }
            self.clients.push(Some(client));
            self.at(10 * MS, node, Event::Client(index));
            let sites = if self.catalog.is_stream(queue) { &[] } else { &SITES[..] };
            for &site in sites {
                let index = self.clients.len();
                self.clients.push(Some(Client::link(index, node, process, queue, Link::new(site, 50))));
                self.at(10 * MS, node, Event::Client(index));
            }
        }
    }

    /// Whether every queue serves, is fully redundant and empty again (promise 10).
    pub(super) fn is_drained(&mut self) -> Result<(), String> {
        if self.nodes.iter().any(|node| node.up.is_none()) {
            return Err("a node is not up".to_owned());
        }
        if !self.clients.iter().flatten().any(|client| !matches!(&client.kind, Kind::Publisher { .. })) {
            self.drainers();
        }
        for (index, client) in self.clients.iter().enumerate() {
            if client.as_ref().is_some_and(|client| !client.is_done()) {
                return Err(format!("client {index} still waits: {client:?}"));
            }
        }
        for (queue, assignment) in &self.catalog.queues {
            let copies = assignment.isr.len() + assignment.trailing.len();
            if copies != assignment.replicas.len() || !self.catalog.is_settled(*queue) {
                return Err(format!("{queue:?} is short: {assignment:?}"));
            }
            let leading = self.nodes.iter().filter_map(|node| {
                node.up.as_ref().and_then(|up| up.shard.replica(*queue)).filter(|replica| replica.is_leading())
            });
            let leading: Vec<&Replica> = leading.collect();
            let [leader] = leading.as_slice() else {
                return Err(format!("{queue:?} has {} leaders", leading.len()));
            };
            if leader.commit() < leader.last().index {
                return Err(format!("{queue:?} has yet to commit its log"));
            }
            if self.catalog.is_stream(*queue) {
                let end = leader.queue_state().live().last().map_or(0, |last| last + 1);
                let late = self.clients.iter().flatten().find(|client| match &client.kind {
                    Kind::Reader(reader) => client.queue() == *queue && !reader.has_read(end),
                    _ => false,
                });
                if let Some(late) = late {
                    return Err(format!("{queue:?} has messages up to {end}, and {late:?} not"));
                }
                continue;
            }
            if !leader.queue_state().live().is_empty() {
                let live: Vec<_> = leader.queue_state().live().iter().collect();
                return Err(format!(
                    "{queue:?} is not empty: {live:?}, watermark {:?}",
                    leader.queue_state().watermark()
                ));
            }
        }
        Ok(())
    }
}
