//! Finds the parts of RocksDB's tables that hold released entries. Nothing is recorded when entries are released: every
//! key outside the logs' extents is dead, and RocksDB estimates the size of a key range from its indexes.

use std::ops::Range;

use rocksdb::{ColumnFamily, DB};

use crate::database::{BLOCK_BYTES, TABLE_BYTES};
use crate::logs::Logs;

/// The minimum number of dead bytes that is worth a compaction.
pub(super) const MIN_DEAD: u64 = 4 << 20;
/// A compaction spans at most this many live bytes per dead byte.
const MAX_LIVE_RATIO: u64 = 3;

/// Keys of the `log` column family, as numbers.
pub(super) type Keys = Range<u128>;

/// A range of keys, with the estimated bytes of its dead and live entries in tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Region {
    pub(super) keys: Keys,
    pub(super) dead: u64,
    pub(super) live: u64,
}

/// The key ranges that hold no live entry, in order. The keys after the last entry of a log count as live, because
/// damage may hide its true end.
pub(super) fn gaps(logs: &Logs) -> Vec<Keys> {
    let extents = logs.extents.read();
    let used = extents.iter().filter(|(_, extent)| extent.first < extent.next);
    let mut firsts: Vec<_> = used.map(|(queue, extent)| u128::from(queue.0) << 64 | u128::from(extent.first)).collect();
    drop(extents);
    firsts.sort_unstable();
    let starts = [0].into_iter().chain(firsts.iter().map(|first| first | u128::from(u64::MAX)));
    starts.zip(firsts.iter().copied().chain([u128::MAX])).map(|(start, end)| start..end).collect()
}

/// The estimated bytes of these keys in tables.
pub(super) fn size(db: &DB, log: &ColumnFamily, keys: &Keys) -> u64 {
    let start = keys.start.to_be_bytes();
    let end = keys.end.to_be_bytes();
    db.get_approximate_sizes_cf(log, &[rocksdb::Range::new(&start, &end)]).into_iter().sum()
}

/// Groups gaps into the regions that are worth a compaction. `size` estimates the bytes of a key range.
pub(super) fn regions(gaps: &[Keys], size: impl Fn(&Keys) -> u64) -> Vec<Region> {
    let mut regions: Vec<Region> = Vec::new();
    for gap in gaps {
        // A block of live entries is counted here if it ends in the gap.
        let dead = size(gap).saturating_sub(BLOCK_BYTES as u64);
        if dead == 0 {
            continue;
        }
        if let Some(last) = regions.last_mut() {
            let between = size(&(last.keys.end..gap.start));
            // A region that is too small on its own may use its dead bytes as credit to reach the next gap.
            let credit = if last.dead < MIN_DEAD { (last.dead * MAX_LIVE_RATIO).saturating_sub(last.live) } else { 0 };
            if between <= TABLE_BYTES.min(dead * MAX_LIVE_RATIO + credit) {
                *last = Region { keys: last.keys.start..gap.end, dead: last.dead + dead, live: last.live + between };
                continue;
            }
        }
        regions.pop_if(|last| last.dead < MIN_DEAD);
        regions.push(Region { keys: gap.clone(), dead, live: 0 });
    }
    regions.pop_if(|last| last.dead < MIN_DEAD);
    regions
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The regions of gaps whose keys are positions in MiB.
    fn grouped(gaps: impl IntoIterator<Item = Keys>) -> Vec<Keys> {
        let gaps: Vec<_> = gaps.into_iter().collect();
        regions(&gaps, |keys| ((keys.end - keys.start) as u64) << 20).into_iter().map(|region| region.keys).collect()
    }

    #[test]
    fn a_compaction_rewrites_few_live_bytes_per_dead_byte() {
        assert_eq!(grouped([0..100, 5_000..5_100]), [0..100, 5_000..5_100]);
        assert_eq!(grouped((0..10).map(|nth| nth * 3..nth * 3 + 1).chain(std::iter::once(90..99))), [0..28, 90..99]);
        assert_eq!(grouped((0..100).map(|nth| nth * 10..nth * 10 + 1)), []);
        assert_eq!(grouped([0..1_000, 1_020..1_021, 2_000..2_010]), [0..1_000, 2_000..2_010]);
    }
}
