//! The global allocator of the `warren` binary.
//!
//! The allocator's entry points are compiled in the crate that declares it. This crate is optimized in the release
//! profile, and the crate of the command line is not.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
