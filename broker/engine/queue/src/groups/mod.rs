//! The groups of a queue's messages. Every message with a group is a *member* from its arrival until its settle is
//! committed, and a group exists only while it has members.
//!
//! All members are in one list in publish order, where each links to the next member of its group. Adding and removing
//! a member therefore allocates nothing, and never scans a group. A member takes 24 bytes, and a group about 72.

mod name;
mod table;

use std::cell::Cell;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_ranges::{Element, PackedList};

use name::{PREFIX_BYTES, Prefix};
use table::Table;

/// The `published` of a member that has left.
const GONE: u32 = u32::MAX;
/// Spare capacity up to this many elements is kept until the queue is idle.
const MAX_SPARE: usize = 1 << 16;
/// The number of groups up to which [`Groups::candidates`] returns all of them.
const MAX_SAMPLE: usize = 16_384;
/// Longer names are truncated to this many bytes.
const MAX_NAME: usize = 255;

/// The group of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership<'a> {
    /// The group's identity.
    pub hash: u64,
    /// The group's name, for statistics.
    pub name: &'a [u8],
    /// When the message was published, in milliseconds since 1970.
    pub published: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Member {
    offset: u64,
    group: u64,
    /// The distance to the group's next member in the list, which may be gone; 0 for the last.
    next: u32,
    /// In seconds since 1970, or [`GONE`].
    published: u32,
}

impl Element for Member {
    const BYTES: usize = <((u64, u64), u32, u32)>::BYTES;

    fn encode(self, to: &mut [u8]) {
        ((self.offset, self.group), self.next, self.published).encode(to);
    }

    fn decode(from: &[u8]) -> Self {
        let ((offset, group), next, published) = Element::decode(from);
        Self { offset, group, next, published }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Group {
    hash: u64,
    /// The position of the first member. It is never gone.
    first: u32,
    /// The position of the last member, which may be gone.
    last: u32,
    /// The number of members.
    pub(crate) len: u32,
    name: Prefix,
}

impl Element for Group {
    const BYTES: usize = <(u64, (u32, u32, u32), Prefix)>::BYTES;

    fn encode(self, to: &mut [u8]) {
        (self.hash, (self.first, self.last, self.len), self.name).encode(to);
    }

    fn decode(from: &[u8]) -> Self {
        let (hash, (first, last, len), name) = Element::decode(from);
        Self { hash, first, last, len, name }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Groups {
    /// By ascending offset. The first is never gone.
    members: PackedList<Member>,
    /// The position of `members[0]`. Positions wrap around, and stay valid when members are removed from the front.
    base: u32,
    gone: usize,
    by_hash: Table,
    /// The names that exceed a [`Prefix`], of at most [`MAX_SAMPLE`] groups.
    long_names: FxHashMap<u64, Box<[u8]>>,
    /// The group that [`Self::any`] found last.
    last_match: Cell<u64>,
}

impl Groups {
    /// The number of groups.
    pub(crate) fn len(&self) -> usize {
        self.by_hash.len()
    }

    /// Adds a message behind all others. Returns whether it is the first of its group.
    pub(crate) fn push(&mut self, offset: u64, Membership { hash, name, published }: Membership<'_>) -> bool {
        let position = self.base.wrapping_add(self.members.len() as u32);
        let published = (published / 1_000).min(u64::from(GONE - 1)) as u32;
        self.members.push_back(Member { offset, group: hash, next: 0, published });
        let new = || Group { hash, first: position, last: position, len: 0, name: Prefix::of(name) };
        let is_first = self.by_hash.get_or_insert_with(hash, new).append(position, &mut self.members, self.base);
        if is_first && name.len() > PREFIX_BYTES && self.long_names.len() < MAX_SAMPLE {
            self.long_names.insert(hash, name[..name.len().min(MAX_NAME)].into());
        }
        is_first
    }

    /// Whether a message is the first of its group; `None` if it is not a member.
    pub(crate) fn is_first(&self, offset: u64) -> Option<bool> {
        let index = self.find(offset)?;
        Some(self.by_hash.get(self.members.at(index).group)?.first == self.base.wrapping_add(index as u32))
    }

    /// The first message of a message's group, which may be that message; `None` if it is not a member.
    pub(crate) fn first_in_group_of(&self, offset: u64) -> Option<u64> {
        let group = self.by_hash.get(self.members.at(self.find(offset)?).group)?;
        Some(self.first_of(&group).0)
    }

    /// Removes a message. Returns the message that has thereby become the first of its group.
    pub(crate) fn remove(&mut self, offset: u64) -> Option<u64> {
        let mut index = self.find(offset)?;
        self.members.at_mut(index).published = GONE;
        self.gone += 1;
        let mut member = self.members.at(index);
        let group = self.by_hash.get_mut(member.group)?;
        let mut successor = None;
        group.len -= 1;
        if group.len == 0 {
            self.by_hash.remove(member.group);
            if !self.long_names.is_empty() {
                self.long_names.remove(&member.group);
            }
        } else if group.first == self.base.wrapping_add(index as u32) {
            while member.published == GONE && member.next > 0 {
                index += member.next as usize;
                member = self.members.at(index);
            }
            group.first = self.base.wrapping_add(index as u32);
            successor = Some(member.offset);
        }
        self.reclaim();
        successor
    }

    /// The next member of a message's group, unless it is gone.
    pub(crate) fn successor(&self, offset: u64) -> Option<u64> {
        let index = self.find(offset)?;
        let next = Some(self.members.at(index).next as usize).filter(|next| *next > 0)?;
        Some(self.members.at(index + next)).filter(|member| member.published != GONE).map(|member| member.offset)
    }

    fn find(&self, offset: u64) -> Option<usize> {
        // While all recent messages have a group, the index follows from the offset.
        let from_back = usize::try_from(self.members.last()?.offset.checked_sub(offset)?).ok()?;
        let guess = (self.members.len() - 1).checked_sub(from_back).filter(|at| self.members.at(*at).offset == offset);
        let index = guess.unwrap_or_else(|| self.members.partition_point(|member| member.offset < offset));
        let member = self.members.at(index);
        (member.offset == offset && member.published != GONE).then_some(index)
    }

    /// Frees the members that are gone. The list is rebuilt when they are the majority, at a constant cost per
    /// removed member.
    fn reclaim(&mut self) {
        while self.members.first().is_some_and(|member| member.published == GONE) {
            self.members.pop_front();
            self.base = self.base.wrapping_add(1);
            self.gone -= 1;
        }
        if self.gone * 2 > self.members.len() {
            let mut before = std::mem::take(&mut self.members);
            let mut position = self.base;
            self.by_hash.for_each_mut(|group| group.len = 0);
            while let Some(member) = before.pop_front() {
                if let Some(group) = (member.published != GONE).then(|| self.by_hash.get_mut(member.group)).flatten() {
                    self.members.push_back(Member { next: 0, ..member });
                    group.append(position, &mut self.members, self.base);
                    position = position.wrapping_add(1);
                }
            }
            self.gone = 0;
        }
        if self.by_hash.capacity() > MAX_SPARE + self.len() * 4 {
            self.by_hash.shrink();
        }
    }

    /// Frees the spare capacity that a burst has left.
    pub(crate) fn shrink(&mut self) {
        self.members.shrink();
        self.by_hash.shrink();
        self.long_names.shrink_to(self.long_names.len() * 2);
    }

    pub(crate) fn name_of(&self, group: &Group) -> Vec<u8> {
        self.long_names.get(&group.hash).map_or_else(|| group.name.into(), |name| name.to_vec())
    }

    /// The offset of a group's first member, and when it was published, in seconds since 1970.
    pub(crate) fn first_of(&self, group: &Group) -> (u64, u32) {
        let first = self.members.at(group.first.wrapping_sub(self.base) as usize);
        (first.offset, first.published)
    }

    /// The first member of every group.
    pub(crate) fn firsts(&self) -> impl Iterator<Item = u64> {
        self.by_hash.iter().map(|group| self.first_of(&group).0)
    }

    /// Whether the hash of any group matches. A repeated call costs nothing while the last match exists.
    pub(crate) fn any(&self, matches: impl Fn(u64) -> bool) -> bool {
        let last = Some(self.last_match.get()).filter(|last| self.by_hash.get(*last).is_some());
        let found = last.into_iter().chain(self.by_hash.iter().map(|group| group.hash)).find(|hash| matches(*hash));
        found.inspect(|hash| self.last_match.set(*hash)).is_some()
    }

    /// A bounded set of candidates for the deepest and the oldest groups. If there are too many groups, it has those of
    /// the oldest messages and of an even sample of all messages.
    pub(crate) fn candidates(&self) -> Vec<Group> {
        if self.len() <= MAX_SAMPLE {
            return self.by_hash.iter().collect();
        }
        // A fixed stride would miss groups that publish in a regular pattern.
        let stride = self.members.len() / MAX_SAMPLE;
        let jitter = |nth: usize| ((nth as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize % stride;
        let indexes = (0..MAX_SAMPLE).flat_map(|nth| [nth, nth * stride + jitter(nth)]);
        let mut hashes: Vec<u64> = indexes.map(|index| self.members.at(index).group).collect();
        hashes.sort_unstable();
        hashes.dedup();
        hashes.iter().filter_map(|hash| self.by_hash.get(*hash)).collect()
    }
}

impl Group {
    /// Links the member at this position. Returns whether it is the first.
    fn append(&mut self, position: u32, members: &mut PackedList<Member>, base: u32) -> bool {
        if self.len == 0 {
            self.first = position;
        } else {
            members.at_mut(self.last.wrapping_sub(base) as usize).next = position.wrapping_sub(self.last);
        }
        self.last = position;
        self.len += 1;
        self.len == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(hash: u64) -> Membership<'static> {
        Membership { hash, name: b"", published: 0 }
    }

    #[test]
    fn groups_that_pass_a_blocked_one_leave_no_memory_behind() {
        let mut groups = Groups::default();
        assert_eq!([0, 1].map(|offset| groups.push(offset, of(0))), [true, false]);
        for offset in 2..20_000 {
            assert!(groups.push(offset, of(offset)));
            assert_eq!(groups.remove(offset), None);
        }
        assert!(groups.members.len() <= 8 && groups.by_hash.capacity() <= 8, "{groups:?}");
        assert_eq!((groups.remove(0), groups.remove(1), groups.len()), (Some(1), None, 0));
    }

    #[test]
    fn positions_wrap_around() {
        let mut groups = Groups { base: u32::MAX - 2, ..Groups::default() };
        (0..6).for_each(|offset| _ = groups.push(offset, of(offset % 2)));
        assert_eq!(
            [0, 1, 2, 3, 4, 5].map(|offset| groups.remove(offset)),
            [Some(2), Some(3), Some(4), Some(5), None, None]
        );
    }

    #[test]
    fn the_sample_of_many_groups_includes_the_oldest_and_a_deep_one() {
        let mut groups = Groups::default();
        let count = 4 * MAX_SAMPLE as u64;
        for offset in 0..count {
            groups.push(offset, of(if offset > count / 2 && offset % 100 == 1 { u64::MAX } else { offset }));
        }
        let candidates = groups.candidates();
        assert!(candidates.len() <= 2 * MAX_SAMPLE);
        assert!(candidates.iter().any(|group| group.len > 300));
        assert!(candidates.iter().any(|group| groups.first_of(group).0 == 0));
    }
}
