//! The global allocator of the `warren` binary.
//!
//! The allocator's entry points are compiled in the crate that declares it. This crate is optimized in the release
//! profile, and the crate of the command line is not.

use std::ffi::CStr;
use std::ptr::null_mut;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Makes the C library's allocator, which RocksDB uses, return large blocks to the system when they are freed.
///
/// By default, glibc keeps blocks of up to 32 MiB in each thread's heap indefinitely, which can hold a small node above
/// its memory watermark. Returning them costs page faults.
pub fn return_large_blocks() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "glibc reads this setting only from the initial environment or from mallopt")]
    // SAFETY: the call takes no pointers, and changes only how later allocations are served.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 256 << 10);
    }
}

/// Returns the pages that jemalloc has freed to the system now, instead of over the next ten seconds.
#[expect(unsafe_code, reason = "jemalloc's safe interface has no commands without a value")]
pub fn purge() {
    /// The index 4096 stands for all arenas.
    const COMMAND: &CStr = c"arena.4096.purge";
    // SAFETY: the name is a C string, and the command neither reads nor writes a value.
    unsafe {
        tikv_jemalloc_sys::mallctl(COMMAND.as_ptr(), null_mut(), null_mut(), null_mut(), 0);
    }
}
