//! The memory budget of all collections in a process, and the store for the pages that exceed it. Like an allocator, a
//! pager affects no results, so the code that uses it stays deterministic.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// The size of a page in bytes.
pub const PAGE_BYTES: usize = 4096;
/// The number of pages that each collection keeps in memory even if the budget is exhausted.
const MIN_RESIDENT: usize = 16;
/// The number of pages that each thread caches for reading.
const CACHED: usize = 64;

/// The encoded elements of one chunk.
pub type Page = [u8; PAGE_BYTES];

/// Keeps pages outside the memory of the process. Its methods may block.
pub trait PageStore: Send + Sync {
    /// Stores a page, and returns its ID. If it returns `None`, the page stays in memory.
    fn write(&self, page: &Page) -> Option<u64>;

    /// Reads a page. If it cannot return exactly the bytes that were written, it must terminate the process.
    fn read(&self, id: u64, page: &mut Page);

    /// Deletes a page.
    fn free(&self, id: u64);
}

/// Decides when collections spill pages to a [`PageStore`]. Without an installed pager, they never do.
pub struct Pager {
    store: Box<dyn PageStore>,
    /// This field and the next three are numbers of pages.
    budget: usize,
    min_resident: usize,
    resident: AtomicUsize,
    spilled: AtomicUsize,
}

static OF_PROCESS: OnceLock<Arc<Pager>> = OnceLock::new();
static NEXT_SERIAL: AtomicU64 = AtomicU64::new(1);

thread_local! {
    static OF_THREAD: RefCell<Option<Arc<Pager>>> = const { RefCell::new(None) };
    /// Pages with their serial numbers.
    static CACHE: RefCell<Vec<(u64, Page)>> = const { RefCell::new(Vec::new()) };
}

impl Pager {
    /// A pager that lets all large collections together keep about `budget` bytes in memory.
    pub fn new(store: impl PageStore + 'static, budget: u64) -> Self {
        Self {
            store: Box::new(store),
            budget: usize::try_from(budget / PAGE_BYTES as u64).unwrap_or(usize::MAX),
            min_resident: MIN_RESIDENT,
            resident: AtomicUsize::new(0),
            spilled: AtomicUsize::new(0),
        }
    }

    /// Installs this as the pager of the process, unless one is already installed.
    pub fn install(self) {
        OF_PROCESS.get_or_init(|| Arc::new(self));
    }

    /// For tests: makes the collections that grow on this thread spill as much as possible to `store`.
    pub fn spill_on_this_thread(store: impl PageStore + 'static) {
        OF_THREAD.set(Some(Arc::new(Self { min_resident: 3, ..Self::new(store, 0) })));
    }

    fn current() -> Option<Arc<Self>> {
        OF_THREAD.with_borrow(Clone::clone).or_else(|| OF_PROCESS.get().cloned())
    }
}

/// The bytes of all pages in the store of the installed pager.
#[must_use]
pub fn spilled_bytes() -> u64 {
    Pager::current().map_or(0, |pager| pager.spilled.load(Ordering::Relaxed) as u64 * PAGE_BYTES as u64)
}

/// The share of one collection in the budget.
pub(crate) struct Account {
    pager: Arc<Pager>,
    resident: usize,
}

impl Account {
    /// Opens an account for a collection with this many pages in memory, if a pager is installed.
    pub(crate) fn open(resident: usize) -> Option<Self> {
        Pager::current().map(|pager| Self::with(pager, resident))
    }

    fn with(pager: Arc<Pager>, resident: usize) -> Self {
        pager.resident.fetch_add(resident, Ordering::Relaxed);
        Self { pager, resident }
    }

    pub(crate) fn charge(&mut self) {
        self.resident += 1;
        self.pager.resident.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn refund(&mut self) {
        self.resident -= 1;
        self.pager.resident.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether the budget is exceeded, and this collection has more than its minimum and `allowance` pages in memory.
    pub(crate) fn must_spill(&self, allowance: usize) -> bool {
        let pager = &self.pager;
        self.resident > pager.min_resident + allowance && pager.resident.load(Ordering::Relaxed) > pager.budget
    }

    /// Whether a collection may keep this many pages in memory regardless of the budget.
    pub(crate) fn fits_minimum(&self, pages: usize) -> bool {
        pages <= self.pager.min_resident
    }

    /// Moves a page with `len` elements to the store.
    pub(crate) fn spill(&mut self, page: &Page, len: usize) -> Option<Spilled> {
        let id = self.pager.store.write(page)?;
        self.refund();
        self.pager.spilled.fetch_add(1, Ordering::Relaxed);
        Some(Spilled { pager: Arc::clone(&self.pager), id, serial: NEXT_SERIAL.fetch_add(1, Ordering::Relaxed), len })
    }
}

impl Clone for Account {
    fn clone(&self) -> Self {
        Self::with(Arc::clone(&self.pager), self.resident)
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.pager.resident.fetch_sub(self.resident, Ordering::Relaxed);
    }
}

/// A page in the store. It never changes, and is freed with this handle.
pub(crate) struct Spilled {
    pager: Arc<Pager>,
    id: u64,
    /// Unlike the ID, it is never reused, so no cache has to be invalidated.
    serial: u64,
    pub(crate) len: usize,
}

impl Spilled {
    /// Passes the page to `decode`, which must not read another one.
    pub(crate) fn read<T>(&self, decode: impl FnOnce(&Page) -> T) -> T {
        CACHE.with_borrow_mut(|cache| {
            if cache.is_empty() {
                cache.resize(CACHED, (0, [0; PAGE_BYTES]));
            }
            let (serial, page) = &mut cache[self.serial as usize % CACHED];
            if *serial != self.serial {
                self.pager.store.read(self.id, page);
                *serial = self.serial;
            }
            decode(page)
        })
    }
}

impl Drop for Spilled {
    fn drop(&mut self) {
        self.pager.store.free(self.id);
        self.pager.spilled.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A store for tests. Like a disk that is nearly full, it rejects some writes.
#[derive(Default)]
pub struct MemoryPages {
    pages: Mutex<Vec<Option<Box<Page>>>>,
    writes: AtomicU64,
}

impl MemoryPages {
    fn pages(&self) -> MutexGuard<'_, Vec<Option<Box<Page>>>> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PageStore for MemoryPages {
    fn write(&self, page: &Page) -> Option<u64> {
        if self.writes.fetch_add(1, Ordering::Relaxed) % 7 == 6 {
            return None;
        }
        let mut pages = self.pages();
        let id = pages.iter().position(Option::is_none).unwrap_or(pages.len());
        if id == pages.len() {
            pages.push(None);
        }
        pages[id] = Some(Box::new(*page));
        Some(id as u64)
    }

    fn read(&self, id: u64, page: &mut Page) {
        *page = self.pages()[id as usize].as_deref().copied().unwrap_or([u8::MAX; PAGE_BYTES]);
    }

    fn free(&self, id: u64) {
        self.pages()[id as usize] = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PackedSet;

    fn resident() -> usize {
        Pager::current().map_or(0, |pager| pager.resident.load(Ordering::Relaxed))
    }

    #[test]
    fn sets_share_the_budget_and_return_it() {
        OF_THREAD.set(Some(Arc::new(Pager::new(MemoryPages::default(), 200 * PAGE_BYTES as u64))));
        let scattered = |count: u64| (0..count).map(|nth| nth * 7_919 % 100_003).collect::<PackedSet<u64>>();
        let small = scattered(300);
        assert_eq!(spilled_bytes(), 0);
        let sets = [scattered(2_000), scattered(2_000)];
        assert!(spilled_bytes() > 0 && (190..240).contains(&resident()), "{} pages in memory", resident());
        let copy = sets[0].clone();
        drop(sets);
        assert_eq!(copy, scattered(2_000));
        drop((copy, small));
        assert_eq!((resident(), spilled_bytes()), (0, 0));
    }

    #[test]
    fn the_scattered_remainder_of_a_set_returns_to_memory() {
        OF_THREAD.set(Some(Arc::new(Pager::new(MemoryPages::default(), 0))));
        let mut set: PackedSet<u64> = (0..2_000).collect();
        assert!(spilled_bytes() > 0);
        (0..2_000).filter(|nth| nth % 100 != 0).for_each(|nth| _ = set.remove(nth));
        assert_eq!((set.len(), spilled_bytes()), (20, 0));
    }
}
