//! The library that every simulated process loads, above all to read the virtual clocks. Programs read clocks from the
//! vDSO, without a system call that the simulator could intercept, and some do so without the C library.

// `cargo test --lib` builds and runs this crate despite `test = false`, and its constructor needs the simulator.
#![cfg(all(target_os = "linux", target_arch = "x86_64", not(test)))]
#![allow(unsafe_code)]

mod clock_file;

use std::ffi::{CStr, c_char, c_int, c_void};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use libc::{clockid_t, time_t, timespec, timeval};

use crate::clock_file::{FIELDS, MONOTONIC, PATH, READS_LEFT, WALL};

/// The CPU time that passes between two readings of it. Nodes limit the rate of their invariant checks by that time.
const CPU_STEP: Duration = Duration::from_millis(1);

static CLOCKS: OnceLock<&'static [AtomicU64; FIELDS]> = OnceLock::new();
static CPU_NANOS: AtomicU64 = AtomicU64::new(0);

#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = install;

extern "C" fn install() {
    let file = File::options().read(true).write(true).open(PATH).expect("the simulator has created the clock file");
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let length = size_of::<[AtomicU64; FIELDS]>();
    // SAFETY: The file has this length, and is never unmapped.
    let clocks = unsafe {
        let address = libc::mmap(std::ptr::null_mut(), length, access, libc::MAP_SHARED, file.as_raw_fd(), 0);
        assert_ne!(address, libc::MAP_FAILED, "cannot map the clock file");
        &*address.cast()
    };
    CLOCKS.get_or_init(|| clocks);
    redirect(c"__vdso_clock_gettime", clock_gettime as *const ());
    redirect(c"__vdso_gettimeofday", gettimeofday as *const ());
    redirect(c"__vdso_time", time as *const ());
}

/// Overwrites the start of a function in this process's copy of the vDSO with a jump.
fn redirect(name: &CStr, target: *const ()) {
    // SAFETY: Both names are C strings.
    let entry = unsafe {
        let vdso = libc::dlopen(c"linux-vdso.so.1".as_ptr(), libc::RTLD_NOW | libc::RTLD_NOLOAD);
        libc::dlsym(vdso, name.as_ptr())
    };
    // movabs $target, %rax; jmp *%rax
    let jump = [&[0x48, 0xb8][..], &target.addr().to_le_bytes(), &[0xff, 0xe0]].concat();
    let memory = File::options().write(true).open("/proc/self/mem");
    memory.and_then(|memory| memory.write_all_at(&jump, entry.addr() as u64)).expect("cannot change the vDSO");
}

/// Reads a clock. That may end the thread's turn first, so that a thread can also be interrupted while it computes.
fn read(field: usize) -> Duration {
    let clocks = CLOCKS.wait();
    if clocks[READS_LEFT].fetch_sub(1, Relaxed) == 0 {
        std::thread::yield_now();
    }
    Duration::from_nanos(clocks[field].load(Relaxed))
}

extern "C" fn clock_gettime(clock: clockid_t, time: &mut timespec) -> c_int {
    let reading = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => read(WALL),
        libc::CLOCK_THREAD_CPUTIME_ID | libc::CLOCK_PROCESS_CPUTIME_ID => {
            Duration::from_nanos(CPU_NANOS.fetch_add(CPU_STEP.as_nanos() as u64, Relaxed))
        }
        _ => read(MONOTONIC),
    };
    *time = timespec { tv_sec: reading.as_secs().cast_signed(), tv_nsec: reading.subsec_nanos().into() };
    0
}

extern "C" fn gettimeofday(time: Option<&mut timeval>, _zone: *mut c_void) -> c_int {
    let reading = read(WALL);
    if let Some(time) = time {
        *time = timeval { tv_sec: reading.as_secs().cast_signed(), tv_usec: reading.subsec_micros().into() };
    }
    0
}

extern "C" fn time(copy: Option<&mut time_t>) -> time_t {
    let seconds = read(WALL).as_secs().cast_signed();
    if let Some(copy) = copy {
        *copy = seconds;
    }
    seconds
}

/// Hides the scheduling statistics of the real machine, by which a node would detect CPU starvation.
///
/// # Safety
/// As for the C library's function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn open64(path: *const c_char, flags: c_int, mode: libc::mode_t) -> c_int {
    unsafe {
        let is_hidden = CStr::from_ptr(path) == c"/proc/thread-self/schedstat";
        libc::openat(libc::AT_FDCWD, if is_hidden { c"".as_ptr() } else { path }, flags, mode)
    }
}

/// Makes a blocking send wait in `poll`. In the real kernel, it would continue while the simulator empties its buffer.
///
/// # Safety
/// As for the C library's function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn send(socket: c_int, bytes: *const c_void, length: usize, flags: c_int) -> libc::ssize_t {
    unsafe {
        loop {
            let sent = libc::sendto(socket, bytes, length, flags | libc::MSG_DONTWAIT, std::ptr::null(), 0);
            let is_full = sent < 0 && *libc::__errno_location() == libc::EAGAIN;
            if !is_full || flags & libc::MSG_DONTWAIT != 0 || libc::fcntl(socket, libc::F_GETFL) & libc::O_NONBLOCK != 0
            {
                return sent;
            }
            libc::poll(&mut libc::pollfd { fd: socket, events: libc::POLLOUT, revents: 0 }, 1, -1);
        }
    }
}
