//! The Raft leader's table of node leases (§6.7): which nodes may hold a lease, until when, and how far each has
//! applied the catalog. A catalog change is acknowledged only when every possible lease holder has applied it. The
//! table is pure: time is an argument.
//!
//! This is sufficient because a lease is granted with a read index that a majority confirmed after the request, and is
//! valid only once its node has applied the catalog up to that index. A lease whose read index is at or above a change
//! is therefore never used without that change. A lease from an earlier Raft leader was requested before the current
//! leader was elected, so it began before the election.
//!
//! The table stores when leases began, because an extension also lengthens those that were granted before it.

use std::collections::BTreeMap;
use std::time::Duration;

use warren_types::lease;
use warren_types::{Boot, Member, Moment, Process};

use crate::clock;
use crate::delays::MAX_ALLOWANCE;

#[derive(Debug)]
pub(crate) struct LeaseTable {
    /// The configured duration of a lease.
    lease: Duration,
    term: u64,
    /// Until this moment every registered node may have obtained a lease of an earlier term.
    term_start: Moment,
    next_grant: u64,
    /// Keyed by disk: a later boot on the same disk proves that the earlier process has exited, but a boot on another
    /// disk does not.
    holders: BTreeMap<Member, Holder>,
}

#[derive(Debug)]
struct Holder {
    boot: Boot,
    applied: u64,
    released: bool,
    grants: Vec<Grant>,
}

#[derive(Clone, Copy, Debug)]
struct Grant {
    number: u64,
    /// 0 until a majority has confirmed the read index.
    read_index: u64,
    start: Moment,
}

/// A lease that is being granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GrantId {
    process: Process,
    number: u64,
}

impl LeaseTable {
    pub(crate) fn new(lease: Duration) -> Self {
        Self { lease, term: 0, term_start: Moment(0), next_grant: 1, holders: BTreeMap::new() }
    }

    /// Records that this process leads in `term`. In a new term, `term_start` covers all leases of earlier terms,
    /// including those that this process granted.
    pub(crate) fn begin_term(&mut self, term: u64, now: Moment) {
        if term > self.term {
            self.term = term;
            self.term_start = now;
            for holder in self.holders.values_mut() {
                holder.grants.clear();
            }
        }
    }

    /// Whether a process has still not applied the read index of a lease that no extension could save. It cannot use further
    /// leases either, but each change of the catalog would wait for them to expire.
    pub(crate) fn is_left_behind(&self, process: Process, now: Moment) -> bool {
        let Some(holder) = self.holders.get(&process.member()) else { return false };
        let is_missed =
            |grant: &Grant| grant.read_index > holder.applied && now.since(grant.start) >= self.wait(MAX_ALLOWANCE);
        holder.boot == process.boot && holder.grants.iter().any(is_missed)
    }

    /// Records a lease request. The grant counts from now, before its read index is taken, so that a change committed
    /// in between waits for the requesting node.
    pub(crate) fn request(&mut self, process: Process, now: Moment) -> GrantId {
        let number = self.next_grant;
        self.next_grant += 1;
        let longest = self.wait(MAX_ALLOWANCE);
        let holder = self.holder(process);
        if holder.boot == process.boot {
            holder.released = false;
            holder.grants.retain(|grant| now.since(grant.start) < longest);
            holder.grants.push(Grant { number, read_index: 0, start: now });
        }
        GrantId { process, number }
    }

    /// Records the read index that a majority confirmed after the request.
    pub(crate) fn confirm(&mut self, id: GrantId, read_index: u64) {
        let holder = self.holder(id.process);
        if let Some(grant) = holder.grants.iter_mut().find(|grant| grant.number == id.number) {
            grant.read_index = read_index;
        }
    }

    /// Cancels a request that did not result in a lease.
    pub(crate) fn refuse(&mut self, id: GrantId) {
        self.holder(id.process).grants.retain(|grant| grant.number != id.number);
    }

    /// Records a process's applied index.
    pub(crate) fn applied(&mut self, process: Process, index: u64) {
        let holder = self.holder(process);
        if holder.boot == process.boot {
            holder.applied = holder.applied.max(index);
        }
    }

    /// Whether [`Self::applied`] would change anything.
    pub(crate) fn lacks(&self, process: Process, index: u64) -> bool {
        self.holders.get(&process.member()).is_none_or(|holder| holder.boot < process.boot || holder.applied < index)
    }

    /// Records that a process has released its lease permanently.
    pub(crate) fn release(&mut self, process: Process) {
        let holder = self.holder(process);
        if holder.boot == process.boot {
            holder.released = true;
            holder.grants.clear();
        }
    }

    /// Whether a disk's process may hold a lease that this leader granted, if it is longer by `extension`.
    pub(crate) fn holds(&self, disk: Member, now: Moment, extension: Duration) -> bool {
        let is_valid = |grant: &Grant| now.since(grant.start) < self.wait(extension);
        self.holders.get(&disk).is_some_and(|holder| holder.grants.iter().any(is_valid))
    }

    /// The latest expiry among the leases whose holders have not applied `index`; `None` if there is no such lease.
    /// `disks` lists each node's current disk with its registered boot, and retired disks without a boot.
    pub(crate) fn blocked(
        &self,
        index: u64,
        now: Moment,
        extension: Duration,
        disks: impl Iterator<Item = (Member, Option<Boot>)>,
    ) -> Option<Moment> {
        let start = disks.filter_map(|(disk, boot)| self.lease_start(disk, boot, index)).max()?;
        Some(start.plus(self.wait(extension))).filter(|end| *end > now)
    }

    /// The longest time from the arrival of a request to the expiry of its lease, by this node's clock.
    fn wait(&self, extension: Duration) -> Duration {
        Duration::from_micros(lease::wait(clock::micros(self.lease) + clock::micros(extension)))
    }

    /// The start of the last lease on a disk, if its process has not applied `index`. A registered boot voids the
    /// leases of earlier boots.
    fn lease_start(&self, disk: Member, boot: Option<Boot>, index: u64) -> Option<Moment> {
        let holder = self.holders.get(&disk).filter(|holder| boot.is_none_or(|boot| holder.boot == boot));
        let Some(holder) = holder else { return Some(self.term_start) };
        if holder.released || holder.applied >= index {
            return None;
        }
        let lacking = holder.grants.iter().filter(|grant| grant.read_index < index).map(|grant| grant.start);
        lacking.chain([self.term_start]).max()
    }

    /// The entry for a process's disk. A later boot resets it.
    fn holder(&mut self, process: Process) -> &mut Holder {
        let fresh = || Holder { boot: process.boot, applied: 0, released: false, grants: Vec::new() };
        let holder = self.holders.entry(process.member()).or_insert_with(fresh);
        if holder.boot < process.boot {
            *holder = fresh();
        }
        holder
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_types::{Incarnation, NodeId};

    use super::*;

    const LEASE: Duration = Duration::from_micros(600);
    const SPAN: Duration = Duration::from_micros(lease::wait(LEASE.as_micros() as u64));

    fn process(node: u64, boot: u64) -> Process {
        Process { node: NodeId(node), incarnation: Incarnation(node), boot: Boot(boot) }
    }

    fn blocked(table: &LeaseTable, index: u64, now: Moment, all: &[(u64, u64)]) -> Option<Moment> {
        let disks = all.iter().map(|(node, boot)| (process(*node, *boot).member(), Some(Boot(*boot))));
        table.blocked(index, now, Duration::ZERO, disks)
    }

    /// A leader that has led for a long time.
    fn table() -> LeaseTable {
        let mut table = LeaseTable::new(LEASE);
        table.begin_term(1, Moment(0));
        table
    }

    #[test]
    fn a_holder_that_lacks_the_change_blocks_until_it_applied() {
        let mut table = table();
        let now = Moment(10_000);
        let grant = table.request(process(1, 1), now);
        table.confirm(grant, 7);
        assert_eq!(blocked(&table, 8, now, &[(1, 1)]), Some(now.plus(SPAN)));
        assert!(table.lacks(process(1, 1), 8));
        table.applied(process(1, 1), 8);
        assert_eq!(blocked(&table, 8, now, &[(1, 1)]), None);
    }

    #[test]
    fn a_lease_that_has_the_change_in_its_read_index_does_not_block() {
        let mut table = table();
        let now = Moment(10_000);
        let grant = table.request(process(1, 1), now);
        table.confirm(grant, 8);
        assert_eq!(blocked(&table, 8, now, &[(1, 1)]), None);
    }

    #[test]
    fn a_request_counts_before_it_is_confirmed() {
        let mut table = table();
        let now = Moment(10_000);
        let grant = table.request(process(1, 1), now);
        assert!(blocked(&table, 1, now, &[(1, 1)]).is_some());
        table.refuse(grant);
        assert_eq!(blocked(&table, 1, now, &[(1, 1)]), None);
    }

    #[test]
    fn a_process_is_left_behind_from_the_longest_lease_until_it_catches_up() {
        let mut table = table();
        let grant = table.request(process(1, 1), Moment(0));
        table.confirm(grant, 7);
        table.applied(process(1, 1), 6);
        let late = Moment(0).plus(2 * MAX_ALLOWANCE);
        assert!(!table.is_left_behind(process(1, 1), Moment(0).plus(MAX_ALLOWANCE)));
        assert!(table.is_left_behind(process(1, 1), late));
        assert!(!table.is_left_behind(process(1, 2), late));
        table.applied(process(1, 1), 7);
        assert!(!table.is_left_behind(process(1, 1), late));
    }

    #[test]
    fn renewing_without_applying_does_not_block_forever() {
        let mut table = table();
        let mut now = Moment(10_000);
        let first = table.request(process(1, 1), now);
        table.confirm(first, 7);
        let end = now.plus(SPAN);
        for _ in 0..10 {
            now = now.plus(SPAN / 3);
            let renewed = table.request(process(1, 1), now);
            table.confirm(renewed, 8);
        }
        assert!(now > end);
        assert_eq!(blocked(&table, 8, now, &[(1, 1)]), None);
    }

    #[test]
    fn a_new_leader_assumes_that_every_registered_node_holds_a_lease() {
        let mut table = table();
        let now = Moment(10_000);
        table.begin_term(2, now);
        assert_eq!(blocked(&table, 5, now, &[(1, 1), (2, 1)]), Some(now.plus(SPAN)));
        table.applied(process(1, 1), 5);
        table.applied(process(2, 1), 4);
        assert_eq!(blocked(&table, 5, now, &[(1, 1)]), None);
        assert!(blocked(&table, 5, now, &[(1, 1), (2, 1)]).is_some());
        assert_eq!(blocked(&table, 5, now.plus(SPAN), &[(1, 1), (2, 1)]), None);
    }

    #[test]
    fn a_later_boot_voids_the_lease_of_an_earlier_one() {
        let mut table = table();
        let now = Moment(10_000);
        let grant = table.request(process(1, 1), now);
        table.confirm(grant, 1);
        assert!(blocked(&table, 9, now, &[(1, 1)]).is_some());
        assert_eq!(blocked(&table, 9, now, &[(1, 2)]), None);
        let renewed = table.request(process(1, 2), now);
        table.confirm(renewed, 1);
        table.applied(process(1, 1), 100);
        assert!(blocked(&table, 9, now, &[(1, 2)]).is_some(), "the old boot's report is not the new one's");
    }

    #[test]
    fn an_extension_revives_a_lease_that_had_expired() {
        let mut table = table();
        let first = table.request(process(1, 1), Moment(10_000));
        table.confirm(first, 7);
        let now = Moment(12_000);
        let second = table.request(process(1, 1), now);
        table.confirm(second, 9);
        let disks = || [(process(1, 1).member(), Some(Boot(1)))].into_iter();
        assert_eq!(table.blocked(9, now, Duration::ZERO, disks()), None);
        assert!(table.blocked(9, now, Duration::from_millis(5), disks()) > Some(Moment(15_600)));
    }

    #[test]
    fn a_released_lease_does_not_block() {
        let mut table = table();
        let now = Moment(10_000);
        table.begin_term(2, now);
        let grant = table.request(process(1, 1), now);
        table.confirm(grant, 1);
        table.release(process(1, 1));
        assert_eq!(blocked(&table, 9, now, &[(1, 1)]), None);
    }

    #[test]
    fn another_disk_does_not_void_a_lease() {
        let mut table = table();
        let now = Moment(10_000);
        let grant = table.request(process(1, 5), now);
        table.confirm(grant, 1);
        let new = Member { incarnation: Incarnation(77), ..process(1, 1).member() };
        let disks = || [(new, Some(Boot(1))), (process(1, 5).member(), None)].into_iter();
        table.applied(Process { incarnation: new.incarnation, ..process(1, 1) }, 9);
        assert_eq!(table.blocked(9, now, Duration::ZERO, disks()), Some(now.plus(SPAN)));
        assert_eq!(table.blocked(9, now.plus(SPAN), Duration::ZERO, disks()), None);
    }
}
