//! Has the linker redirect the calls of the C library that `src/kernel/calls.rs` simulates.

const WRAPPED: [&str; 18] = [
    "accept4",
    "clock_gettime",
    "connect",
    "dlsym",
    "epoll_ctl",
    "epoll_wait",
    "fdatasync",
    "fsync",
    "getrandom",
    "getsockopt",
    "open64",
    "recv",
    "recvfrom",
    "send",
    "sendto",
    "shutdown",
    "syscall",
    "writev",
];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    for function in WRAPPED {
        println!("cargo::rustc-link-arg=-Wl,--wrap={function}");
    }
}
