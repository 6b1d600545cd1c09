//! The replaced functions of the C library. With the linker's option `--wrap=NAME` (`build.rs`), every call of `NAME` in this
//! program reaches `__wrap_NAME`, and `__real_NAME` is the library's function.
//!
//! # Safety
//! Each function has the contract of the one that it replaces, and accesses only the memory which that one accesses.

use std::ffi::{CStr, c_char, c_int, c_long, c_uint, c_void};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::RawFd;
use std::time::Duration;
use std::{mem, slice};

use libc::{clockid_t, epoll_event, iovec, sockaddr, sockaddr_in, socklen_t, ssize_t, timespec};

use super::sockets::{Bound, Errno};
use super::{thread, try_with};

type AddressQuery = unsafe extern "C" fn(c_int, *mut sockaddr, *mut socklen_t) -> c_int;

unsafe extern "C" {
    fn __real_accept4(fd: c_int, peer: *mut sockaddr, length: *mut socklen_t, flags: c_int) -> c_int;
    fn __real_clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int;
    fn __real_connect(fd: c_int, to: *const sockaddr, length: socklen_t) -> c_int;
    fn __real_dlsym(library: *mut c_void, name: *const c_char) -> *mut c_void;
    fn __real_epoll_ctl(epoll: c_int, operation: c_int, fd: c_int, event: *mut epoll_event) -> c_int;
    fn __real_epoll_wait(epoll: c_int, events: *mut epoll_event, max: c_int, timeout: c_int) -> c_int;
    fn __real_getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> ssize_t;
    fn __real_getsockopt(fd: c_int, level: c_int, name: c_int, value: *mut c_void, length: *mut socklen_t) -> c_int;
    fn __real_open64(path: *const c_char, flags: c_int, ...) -> c_int;
    fn __real_recv(fd: c_int, buffer: *mut c_void, length: usize, flags: c_int) -> ssize_t;
    fn __real_recvfrom(
        fd: c_int,
        buffer: *mut c_void,
        length: usize,
        flags: c_int,
        from: *mut sockaddr,
        from_length: *mut socklen_t,
    ) -> ssize_t;
    fn __real_send(fd: c_int, buffer: *const c_void, length: usize, flags: c_int) -> ssize_t;
    fn __real_sendto(
        fd: c_int,
        buffer: *const c_void,
        length: usize,
        flags: c_int,
        to: *const sockaddr,
        to_length: socklen_t,
    ) -> ssize_t;
    fn __real_shutdown(fd: c_int, how: c_int) -> c_int;
    fn __real_syscall(number: c_long, ...) -> c_long;
    fn __real_writev(fd: c_int, parts: *const iovec, count: c_int) -> ssize_t;
}

/// Converts a result to the C library's convention.
fn returned(result: Result<usize, Errno>) -> ssize_t {
    result.map_or_else(
        |Errno(number)| {
            unsafe { *libc::__errno_location() = number };
            -1
        },
        usize::cast_signed,
    )
}

/// `None` unless it is an IPv4 address.
unsafe fn read_address(address: *const sockaddr) -> Option<SocketAddr> {
    if c_int::from(unsafe { address.as_ref() }?.sa_family) != libc::AF_INET {
        return None;
    }
    let address = unsafe { address.cast::<sockaddr_in>().read_unaligned() };
    Some((Ipv4Addr::from(u32::from_be(address.sin_addr.s_addr)), u16::from_be(address.sin_port)).into())
}

unsafe fn write_address(address: SocketAddr, to: *mut sockaddr, length: *mut socklen_t) {
    let SocketAddr::V4(address) = address else { return };
    let address = sockaddr_in {
        sin_family: libc::AF_INET as libc::sa_family_t,
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr { s_addr: address.ip().to_bits().to_be() },
        sin_zero: [0; 8],
    };
    unsafe {
        to.cast::<sockaddr_in>().write_unaligned(address);
        *length = size_of::<sockaddr_in>() as socklen_t;
    }
}

/// Calls `getsockname` or `getpeername` of the real kernel.
fn real_address(fd: RawFd, query: AddressQuery) -> Option<SocketAddr> {
    let mut address: sockaddr_in = unsafe { mem::zeroed() };
    let mut length = size_of::<sockaddr_in>() as socklen_t;
    let address = (&raw mut address).cast();
    unsafe { (query(fd, address, &raw mut length) == 0).then(|| read_address(address))? }
}

fn real_option(fd: RawFd, level: c_int, name: c_int) -> Option<c_int> {
    let mut value: c_int = 0;
    let mut length = size_of::<c_int>() as socklen_t;
    let result = unsafe { __real_getsockopt(fd, level, name, (&raw mut value).cast(), &raw mut length) };
    (result == 0).then_some(value)
}

/// The socket's `TCP_USER_TIMEOUT`, which the product has set in the real kernel.
pub(super) fn user_timeout(fd: RawFd) -> Option<Duration> {
    let millis = real_option(fd, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT)?;
    (millis > 0).then(|| Duration::from_millis(millis.unsigned_abs().into()))
}

fn is_stream(fd: RawFd) -> bool {
    real_option(fd, libc::SOL_SOCKET, libc::SO_TYPE) == Some(libc::SOCK_STREAM)
}

/// `None` for Tokio's own descriptors, which stay real.
fn bound(fd: RawFd) -> Option<Bound> {
    let local = real_address(fd, libc::getsockname)?;
    Some(if is_stream(fd) { Bound::Listener } else { Bound::Datagrams { local } })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_epoll_ctl(epoll: c_int, operation: c_int, fd: c_int, event: *mut epoll_event) -> c_int {
    let simulated = try_with(|kernel| match operation {
        libc::EPOLL_CTL_DEL => kernel.close(fd),
        _ => kernel.register(fd, unsafe { event.read() }.u64, || bound(fd)),
    });
    simulated.map_or_else(|| unsafe { __real_epoll_ctl(epoll, operation, fd, event) }, |()| 0)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_epoll_wait(epoll: c_int, events: *mut epoll_event, max: c_int, millis: c_int) -> c_int {
    let timeout = u64::try_from(millis).map_or(Duration::MAX, Duration::from_millis);
    let simulated = try_with(|kernel| {
        let ready = kernel.poll(max.unsigned_abs() as usize, timeout);
        let has_ended = kernel.turn.idle_for.is_some();
        Some((ready, kernel.turn.waker.take_if(|_| has_ended)))
    });
    let Some((ready, waker)) = simulated else { return unsafe { __real_epoll_wait(epoll, events, max, millis) } };
    if let Some(waker) = waker {
        waker.wake();
    }
    for (nth, event) in ready.iter().enumerate() {
        unsafe { events.add(nth).write(epoll_event { events: event.flags.cast_unsigned(), u64: event.token }) };
    }
    ready.len() as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_connect(fd: c_int, to: *const sockaddr, length: socklen_t) -> c_int {
    // Connecting a datagram socket sends nothing.
    let simulated = try_with(|kernel| is_stream(fd).then(|| Some(kernel.connect(fd, unsafe { read_address(to) }?)))?);
    simulated.map_or_else(|| unsafe { __real_connect(fd, to, length) }, |error| returned(Err(error)) as c_int)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_accept4(fd: c_int, peer: *mut sockaddr, length: *mut socklen_t, flags: c_int) -> c_int {
    let create = || unsafe { libc::socket(libc::AF_INET, libc::SOCK_STREAM | flags, 0) };
    match try_with(|kernel| kernel.accept(fd, create)) {
        Some(Ok((accepted, address))) => {
            unsafe { write_address(address, peer, length) };
            accepted
        }
        Some(Err(error)) => returned(Err(error)) as c_int,
        None => unsafe { __real_accept4(fd, peer, length, flags) },
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_getsockopt(
    fd: c_int,
    level: c_int,
    name: c_int,
    value: *mut c_void,
    length: *mut socklen_t,
) -> c_int {
    let asks_for_error = level == libc::SOL_SOCKET && name == libc::SO_ERROR;
    let Some(Errno(number)) = try_with(|kernel| kernel.error(fd).filter(|_| asks_for_error)) else {
        return unsafe { __real_getsockopt(fd, level, name, value, length) };
    };
    unsafe { value.cast::<c_int>().write(number) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_shutdown(fd: c_int, how: c_int) -> c_int {
    try_with(|kernel| kernel.shut_down(fd)).map_or_else(|| unsafe { __real_shutdown(fd, how) }, |()| 0)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_recv(fd: c_int, buffer: *mut c_void, length: usize, flags: c_int) -> ssize_t {
    let simulated = try_with(|kernel| {
        let buffer = unsafe { slice::from_raw_parts_mut(buffer.cast(), length) };
        kernel.read(fd, buffer).or_else(|| Some(kernel.receive_datagram(fd, buffer)?.map(|(length, _)| length)))
    });
    simulated.map_or_else(|| unsafe { __real_recv(fd, buffer, length, flags) }, returned)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_recvfrom(
    fd: c_int,
    buffer: *mut c_void,
    length: usize,
    flags: c_int,
    from: *mut sockaddr,
    from_length: *mut socklen_t,
) -> ssize_t {
    match try_with(|kernel| kernel.receive_datagram(fd, unsafe { slice::from_raw_parts_mut(buffer.cast(), length) })) {
        Some(Ok((length, sender))) => {
            unsafe { write_address(sender, from, from_length) };
            length.cast_signed()
        }
        Some(Err(error)) => returned(Err(error)),
        None => unsafe { __real_recvfrom(fd, buffer, length, flags, from, from_length) },
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_send(fd: c_int, buffer: *const c_void, length: usize, flags: c_int) -> ssize_t {
    let simulated = try_with(|kernel| {
        let data = unsafe { slice::from_raw_parts(buffer.cast(), length) };
        let written = kernel.write(fd, || data.to_vec());
        written.or_else(|| kernel.send_datagram(fd, real_address(fd, libc::getpeername)?, data))
    });
    simulated.map_or_else(|| unsafe { __real_send(fd, buffer, length, flags) }, returned)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_sendto(
    fd: c_int,
    buffer: *const c_void,
    length: usize,
    flags: c_int,
    to: *const sockaddr,
    to_length: socklen_t,
) -> ssize_t {
    let simulated = try_with(|kernel| unsafe {
        kernel.send_datagram(fd, read_address(to)?, slice::from_raw_parts(buffer.cast(), length))
    });
    simulated.map_or_else(|| unsafe { __real_sendto(fd, buffer, length, flags, to, to_length) }, returned)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_writev(fd: c_int, parts: *const iovec, count: c_int) -> ssize_t {
    let gather = || {
        let mut data = Vec::new();
        for part in unsafe { slice::from_raw_parts(parts, count.unsigned_abs() as usize) } {
            data.extend_from_slice(unsafe { slice::from_raw_parts(part.iov_base.cast::<u8>(), part.iov_len) });
        }
        data
    };
    try_with(|kernel| kernel.write(fd, gather)).map_or_else(|| unsafe { __real_writev(fd, parts, count) }, returned)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let simulated = match clock {
        libc::CLOCK_MONOTONIC => thread::monotonic(),
        libc::CLOCK_REALTIME => thread::wall_clock(),
        _ => None,
    };
    let Some(reading) = simulated else { return unsafe { __real_clock_gettime(clock, time) } };
    unsafe { time.write(timespec { tv_sec: reading.as_secs().cast_signed(), tv_nsec: reading.subsec_nanos().into() }) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> ssize_t {
    if thread::monotonic().is_none() || length == 0 {
        return unsafe { __real_getrandom(buffer, length, flags) };
    }
    thread::fill_random(unsafe { slice::from_raw_parts_mut(buffer.cast(), length) });
    length.cast_signed()
}

/// The crate `getrandom` looks its function up at run time from version 0.3 on.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_dlsym(library: *mut c_void, name: *const c_char) -> *mut c_void {
    if unsafe { CStr::from_ptr(name) } == c"getrandom" {
        return __wrap_getrandom as *mut c_void;
    }
    unsafe { __real_dlsym(library, name) }
}

/// Version 0.2 of `getrandom` makes the system call. On Linux, variadic integers are passed like other arguments.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_syscall(
    number: c_long,
    first: usize,
    second: usize,
    third: usize,
    fourth: usize,
    fifth: usize,
    sixth: usize,
) -> c_long {
    if number == libc::SYS_getrandom {
        return unsafe { __wrap_getrandom(first as *mut c_void, second, third as c_uint) } as c_long;
    }
    unsafe { __real_syscall(number, first, second, third, fourth, fifth, sixth) }
}

/// Hides the scheduling statistics of the real machine.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_open64(path: *const c_char, flags: c_int, mode: libc::mode_t) -> c_int {
    if unsafe { CStr::from_ptr(path) } == c"/proc/thread-self/schedstat" {
        return returned(Err(Errno(libc::ENOENT))) as c_int;
    }
    unsafe { __real_open64(path, flags, mode) }
}

/// The real machine does not crash, so a sync only takes simulated time.
#[unsafe(no_mangle)]
extern "C" fn __wrap_fdatasync(_: c_int) -> c_int {
    thread::sync();
    0
}

#[unsafe(no_mangle)]
extern "C" fn __wrap_fsync(fd: c_int) -> c_int {
    __wrap_fdatasync(fd)
}
