//! Injects the faults of a history (§8). `damage.rs` has those of disks, and `operator.rs` the commands of operators.

use warren_shard::step::Input;
use warren_types::{Boot, QueueId};

use super::{Event, MS, World, index};
use crate::disk::Disk;
use crate::history::Fault;

impl World {
    pub(super) fn fault(&mut self, fault: Fault) {
        if self.calm {
            return;
        }
        self.note(|| format!("{fault:?}"));
        let now = self.now;
        match fault {
            Fault::Crash { node, ms } => self.crash(index(node), ms * MS),
            Fault::Freeze { node, ms } => self.freeze(index(node), ms * MS),
            Fault::FreezeAfterTurn { node, ms } => self.nodes[index(node)].freezes_after_turn = Some(ms * MS),
            Fault::Isolate { node, ms, outward, inward } => self.isolate(index(node), ms * MS, outward, inward),
            Fault::Block { from, to, ms, both_ways } => {
                self.net.block(index(from), index(to), now + ms * MS);
                if both_ways {
                    self.net.block(index(to), index(from), now + ms * MS);
                }
                self.cut(index(from), index(to));
            }
            Fault::BreakLink(one, other) => self.break_link(index(one), index(other), 200 * MS),
            Fault::Suspect { node, ms } => {
                for watcher in &mut self.nodes {
                    watcher.suspects.insert(index(node), now + ms * MS);
                }
            }
            Fault::SlowCatalog { node, ms } => self.nodes[index(node)].slow_catalog_until = now + ms * MS,
            Fault::Delays { extension, ms } => self.delays = (extension * MS, now + ms * MS),
            Fault::SlowDisk { node, ms } => self.nodes[index(node)].slow_disk_until = now + ms * MS,
            Fault::Limp { node, limp, ms } => self.begin_to_limp(index(node), limp, ms * MS),
            Fault::DiskLow(node, is_low) => self.mail(index(node), Input::DiskLow(is_low)),
            Fault::ReplaceDisk { node, ms } => self.renew_disk(node, ms * MS, |disk| *disk = Disk::default()),
            Fault::RollBack { node, entries, ms } => self.renew_disk(node, ms * MS, |disk| disk.shorten_all(entries)),
            Fault::LoseTail { node, queue, entries, ms } => self.lose_tail(node, queue, entries, ms * MS),
            Fault::Corrupt { node, queue } => self.corrupt(node, queue),
            Fault::Archive(queue, archive) => self.catalog.change_rules(queue, |rules| rules.archive = archive),
            Fault::BucketDown { ms } => self.bucket.down_until = self.now + ms * MS,
            Fault::LoseObject { ms } => self.bucket.next_loss = Some(ms * MS),
            Fault::LoseSite(site) => self.lose_site(site),
            command => self.operate(command),
        }
    }

    /// Ends a node's process, and starts the next one after `down`.
    pub(super) fn crash(&mut self, node: usize, down: u64) {
        if !self.nodes[node].alive {
            return;
        }
        self.note(|| format!("node {} crashes", node + 1));
        let it = &mut self.nodes[node];
        it.alive = false;
        it.starting = None;
        let applied = it.up.take().map(|up| up.applied);
        it.stored = applied.unwrap_or(it.stored);
        it.life += 1;
        it.frozen_until = 0;
        it.slow_disk_until = 0;
        let mut disk = std::mem::take(&mut self.nodes[node].disk);
        // Some processes are stopped in order.
        if applied.is_some() && self.is_memory && self.rng.percent(25) {
            disk.stop(Boot(self.nodes[node].boot));
        }
        disk.crash(&mut self.rng);
        self.nodes[node].disk = disk;
        for client in &mut self.clients {
            client.take_if(|client| client.node == node);
        }
        for other in 0..self.nodes.len() {
            if other != node {
                let notice = self.rng.pick(&[5 * MS, 100 * MS, 600 * MS]).unwrap_or(MS);
                self.break_link(node, other, notice);
                let (link, end) = self.net.link(node, other);
                link.up[end] = false;
                link.down_at[end] = self.now;
            }
        }
        // The catalog counts it as alive at once, so that a majority can form again.
        self.at(down, node, Event::Boot);
        self.nodes[node].alive = true;
    }

    pub(super) fn freeze(&mut self, node: usize, long: u64) {
        self.note(|| format!("node {} sleeps for {long}", node + 1));
        self.nodes[node].frozen_until = self.nodes[node].frozen_until.max(self.now + long);
        if long > 300 * MS {
            for other in 0..self.nodes.len() {
                if other != node && self.rng.percent(70) {
                    // What arrives while the node sleeps is in its sockets when it wakes.
                    let late = self.now + self.rng.below(long);
                    let (link, end) = self.net.link(other, node);
                    if link.whole {
                        link.cut_at[end].get_or_insert(late);
                    }
                    self.break_link(node, other, long);
                }
            }
        }
        self.excuse_the_cut_off();
    }

    /// While a leader sleeps, a replica is removed and wanted back. The leader wakes with old
    /// messages of that replica in its sockets, and ends soon.
    pub(super) fn sleep_at_a_bad_moment(&mut self, queue: QueueId) {
        let leader = self.catalog.queues.get(&queue).and_then(|queue| queue.leader);
        let Some(leader) = leader.filter(|_| !self.calm && self.history.freezes_on_retire) else { return };
        let node = index(leader.node);
        let long = self.rng.between(5, 300) * MS;
        self.freeze(node, long);
        if let Some(before) = self.before.clone() {
            let soon = self.rng.between(0, long / 2);
            self.at(soon, 0, Event::PutBack(before));
        }
        if self.rng.percent(70) {
            let soon = long + self.rng.between(1, 100) * MS;
            let crash = Fault::Crash { node: leader.node, ms: self.rng.between(1, 1_500) };
            self.at(soon, node, Event::Fault(crash));
        }
    }

    fn isolate(&mut self, node: usize, long: u64, outward: bool, inward: bool) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            if outward {
                self.net.block(node, other, self.now + long);
            }
            if inward {
                self.net.block(other, node, self.now + long);
            }
            self.cut(node, other);
        }
    }

    /// Blocked messages are lost from now on, which is noticed some time later.
    pub(super) fn cut(&mut self, a: usize, b: usize) {
        let now = self.now;
        for (from, to) in [(a, b), (b, a)] {
            if !self.net.flows(from, to, now) {
                let (link, end) = self.net.link(from, to);
                link.cut_at[end].get_or_insert(now);
            }
        }
        self.break_link(a, b, 500 * MS);
    }

    pub(super) fn end_of_faults(&mut self) {
        self.calm = true;
        self.note(|| "faults are over".to_owned());
        self.net.heal();
        for node in 0..self.nodes.len() {
            let it = &mut self.nodes[node];
            it.slow_disk_until = 0;
            it.slow_catalog_until = 0;
            it.limp = None;
            it.freezes_after_turn = None;
            it.suspects.clear();
        }
        for command in self.catalog.undrain() {
            self.commit(&command);
        }
        // Processes that have announced that they stop do stop.
        for node in self.catalog.stopping() {
            self.crash(index(node), 500 * MS);
        }
        self.catalog_changed();
        self.add_drainers(|_| true);
    }
}
