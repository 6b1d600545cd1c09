//! The system calls on sockets.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::Duration;

use rustix::fs::{OFlags, fcntl_getfl};
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, socket_timeout};
use rustix::net::{SendFlags, send};

use super::tcp::{Backoff, is_cut};
use super::{Datagram, Incoming, Network, SocketId, State, inode_of};
use crate::simulator::machines::Machines;
use crate::simulator::process::Process;
use crate::simulator::seccomp::{Call, Listener, Reply};
use crate::simulator::waits::Wait;

const EPHEMERAL_PORTS: RangeInclusive<u16> = 32_768..=60_999;
/// The size of `struct sockaddr_in`.
const ADDRESS_BYTES: usize = 16;
const SUCCESS: Reply = Reply::Return(0);

/// The port of a `struct sockaddr_in`; `None` for another family.
fn read_port(process: &Process, address: u64) -> io::Result<Option<u16>> {
    let [family @ .., high, low] = process.read_array::<4>(address)?;
    Ok((i32::from(u16::from_ne_bytes(family)) == libc::AF_INET).then_some(u16::from_be_bytes([high, low])))
}

/// Writes a result and its length, as the calls with a `socklen_t *` do.
fn write_sized(process: &Process, address: u64, length_address: u64, bytes: &[u8]) -> io::Result<()> {
    if address != 0 {
        let room = process.read_u32(length_address)? as usize;
        process.write(address, &bytes[..room.min(bytes.len())])?;
        process.write(length_address, &(bytes.len() as u32).to_ne_bytes())?;
    }
    Ok(())
}

fn encode_address(port: u16) -> Vec<u8> {
    let family = (libc::AF_INET as u16).to_ne_bytes();
    let mut address = [&family[..], &port.to_be_bytes(), &Ipv4Addr::LOCALHOST.octets()].concat();
    address.resize(ADDRESS_BYTES, 0);
    address
}

fn is_blocking(file: &OwnedFd) -> io::Result<bool> {
    Ok(!fcntl_getfl(file)?.contains(OFlags::NONBLOCK))
}

/// Gives the caller its end of a new socket. `flags` are those of `socket` and `accept4`.
fn give(listener: &Listener, call: Call, inner: &UnixStream, flags: i32) -> io::Result<Reply> {
    inner.set_nonblocking(flags & libc::SOCK_NONBLOCK != 0)?;
    Ok(Reply::Return(listener.give(call, inner, flags & libc::SOCK_CLOEXEC != 0)?))
}

/// A blocking read must wait in the simulator, where its timeout follows the virtual time.
fn receive(file: OwnedFd, flags: i32, now: Duration) -> io::Result<Wait> {
    if flags & libc::MSG_DONTWAIT != 0 || !is_blocking(&file)? {
        return Ok(Reply::Execute.into());
    }
    let deadline = socket_timeout(&file, Timeout::Recv)?.map(|timeout| now + timeout);
    Ok(Wait::for_input(file, deadline, Reply::Fail(Errno::AGAIN)))
}

impl Network {
    /// Whether the result of a call depends on which other sockets are still open.
    pub(in crate::simulator) fn depends_on_closes(call: Call) -> bool {
        matches!(call.number, libc::SYS_bind | libc::SYS_connect)
    }

    /// Begins a call. The real kernel executes those that do not concern the network.
    pub(in crate::simulator) fn begin(
        &mut self,
        call: Call,
        process: &Process,
        listener: &Listener,
        machines: &mut Machines,
        now: Duration,
    ) -> io::Result<Wait> {
        let [descriptor, address, length, flags, ..] = call.arguments;
        let reply = match call.number {
            libc::SYS_socket => self.open(call, process, listener)?,
            libc::SYS_recvfrom => return receive(process.file(descriptor)?, flags as i32, now),
            libc::SYS_sendto => self.send_datagram(call, process, machines, now)?,
            libc::SYS_bind => self.bind(process.file(descriptor)?, read_port(process, address)?, process)?,
            libc::SYS_connect => {
                self.connect(process.file(descriptor)?, read_port(process, address)?, machines, now)?
            }
            libc::SYS_listen => self.listen(&process.file(descriptor)?)?,
            libc::SYS_accept => return self.accept(call, 0, process, listener),
            libc::SYS_accept4 => return self.accept(call, flags as i32, process, listener),
            libc::SYS_getsockname | libc::SYS_getpeername => match self.find(&process.file(descriptor)?)? {
                Some(id) => {
                    let port = self.port_of(id, call.number == libc::SYS_getpeername)?;
                    write_sized(process, address, length, &encode_address(port))?;
                    SUCCESS
                }
                None => Reply::Execute,
            },
            libc::SYS_getsockopt => self.get_option(call, process)?,
            libc::SYS_setsockopt => self.set_option(call, process)?,
            _ => Reply::Execute,
        };
        Ok(reply.into())
    }

    /// `None` if the file is no simulated socket.
    fn find(&self, file: &OwnedFd) -> io::Result<Option<SocketId>> {
        Ok(self.by_inode.get(&inode_of(file)?).copied())
    }

    fn open(&mut self, call: Call, process: &Process, listener: &Listener) -> io::Result<Reply> {
        let [family, flags] = [call.arguments[0] as i32, call.arguments[1] as i32];
        match (family, flags & !(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC)) {
            (libc::AF_INET6, _) => Err(Errno::AFNOSUPPORT.into()),
            (libc::AF_INET, libc::SOCK_STREAM) => {
                let (_, inner) = self.create(Rc::clone(&process.machine), 0, State::Unconnected)?;
                give(listener, call, &inner, flags)
            }
            _ => Ok(Reply::Execute),
        }
    }

    fn is_in_use(&self, port: u16) -> bool {
        self.sockets.values().any(|socket| socket.port == port && !matches!(socket.state, State::Connected(_)))
    }

    fn ephemeral_port(&mut self) -> u16 {
        loop {
            let next = Some(self.last_port + 1).filter(|port| EPHEMERAL_PORTS.contains(port));
            self.last_port = next.unwrap_or(*EPHEMERAL_PORTS.start());
            if !self.is_in_use(self.last_port) {
                return self.last_port;
            }
        }
    }

    fn bind(&mut self, file: OwnedFd, port: Option<u16>, process: &Process) -> io::Result<Reply> {
        let Some(port) = port else { return Ok(Reply::Execute) };
        let is_tcp = self.find(&file)?;
        let port = if port == 0 { self.ephemeral_port() } else { port };
        match is_tcp {
            Some(_) if self.is_in_use(port) => return Err(Errno::ADDRINUSE.into()),
            Some(id) => self.sockets.get_mut(&id).ok_or(Errno::BADF)?.port = port,
            // The real kernel would choose a random port.
            None => rustix::net::bind(&file, &SocketAddr::from((Ipv4Addr::LOCALHOST, port)))?,
        }
        self.owners.insert(port, Rc::clone(&process.machine));
        Ok(SUCCESS)
    }

    fn listen(&mut self, file: &OwnedFd) -> io::Result<Reply> {
        let Some(socket) = self.find(file)?.and_then(|id| self.sockets.get_mut(&id)) else { return Ok(Reply::Execute) };
        if matches!(socket.state, State::Unconnected) {
            socket.state = State::Listening(Default::default());
        }
        Ok(SUCCESS)
    }

    fn accept(&mut self, call: Call, flags: i32, process: &Process, listener: &Listener) -> io::Result<Wait> {
        let [descriptor, address, length, ..] = call.arguments;
        let file = process.file(descriptor)?;
        let Some(socket) = self.find(&file)?.and_then(|id| self.sockets.get_mut(&id)) else {
            return Ok(Reply::Execute.into());
        };
        let State::Listening(backlog) = &mut socket.state else { return Err(Errno::INVAL.into()) };
        let Some(Incoming { inner, peer_port }) = backlog.pop_front() else {
            let refusal = Reply::Fail(Errno::AGAIN);
            return Ok(if is_blocking(&file)? { Wait::for_input(file, None, refusal) } else { refusal.into() });
        };
        rustix::io::read(&file, &mut [0])?;
        write_sized(process, address, length, &encode_address(peer_port))?;
        Ok(give(listener, call, &inner, flags)?.into())
    }

    /// A connection is established immediately, unless its path is cut.
    fn connect(
        &mut self,
        file: OwnedFd,
        port: Option<u16>,
        machines: &mut Machines,
        now: Duration,
    ) -> io::Result<Reply> {
        let (Some(id), Some(port)) = (self.find(&file)?, port) else { return Ok(Reply::Execute) };
        let own_port = self.ephemeral_port();
        let socket = self.sockets.get_mut(&id).ok_or(Errno::BADF)?;
        socket.port = own_port;
        if !self.owners.get(&port).is_some_and(|owner| is_cut(machines, &socket.machine, owner)) {
            return if self.establish(id, port)? { Ok(SUCCESS) } else { Err(Errno::CONNREFUSED.into()) };
        }
        if is_blocking(&file)? {
            return Err(Errno::HOSTUNREACH.into());
        }
        while send(&file, &[0; 1 << 15], SendFlags::DONTWAIT).is_ok() {}
        let backoff = Backoff::of_connection(now);
        socket.state = State::Connecting { port, backoff };
        self.timers.insert((backoff.next(), id));
        Err(Errno::INPROGRESS.into())
    }

    fn port_of(&self, id: SocketId, is_of_peer: bool) -> io::Result<u16> {
        let socket = &self.sockets[&id];
        match &socket.state {
            _ if !is_of_peer => Ok(socket.port),
            State::Connected(stream) => Ok(stream.peer_port),
            _ => Err(Errno::NOTCONN.into()),
        }
    }

    /// A Unix socket has the options of the level `SOL_SOCKET`. All others read as zero.
    fn get_option(&mut self, call: Call, process: &Process) -> io::Result<Reply> {
        let [descriptor, level, name, value, length, _] = call.arguments;
        let file = process.file(descriptor)?;
        if (level as i32, name as i32) == (libc::SOL_SOCKET, libc::SO_ERROR)
            && let Some(error) = self.errors.remove(&inode_of(&file)?)
        {
            write_sized(process, value, length, &error.raw_os_error().to_ne_bytes())?;
            return Ok(SUCCESS);
        }
        if level as i32 == libc::SOL_SOCKET || self.find(&file)?.is_none() {
            return Ok(Reply::Execute);
        }
        process.write(value, &vec![0; process.read_u32(length)? as usize])?;
        Ok(SUCCESS)
    }

    fn set_option(&mut self, call: Call, process: &Process) -> io::Result<Reply> {
        let [descriptor, level, name, value, ..] = call.arguments;
        let id = self.find(&process.file(descriptor)?)?;
        let Some(socket) = id.and_then(|id| self.sockets.get_mut(&id)) else { return Ok(Reply::Execute) };
        match (level as i32, name as i32) {
            (libc::SOL_SOCKET, libc::SO_RCVTIMEO) => return Ok(Reply::Execute),
            (libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT) => {
                let millis = process.read_u32(value)?;
                socket.user_timeout = (millis > 0).then(|| Duration::from_millis(millis.into()));
            }
            _ => {}
        }
        Ok(SUCCESS)
    }

    fn send_datagram(
        &mut self,
        call: Call,
        process: &Process,
        machines: &mut Machines,
        now: Duration,
    ) -> io::Result<Reply> {
        let [descriptor, payload, length, _, address, _] = call.arguments;
        let port = read_port(process, address)?;
        let receiver = port.and_then(|port| self.owners.get(&port)).filter(|owner| **owner != process.machine);
        let (Some(port), Some(receiver)) = (port, receiver) else { return Ok(Reply::Execute) };
        if !machines.drops(&process.machine, receiver) {
            let arrival = now + machines.draw_latency(&process.machine, receiver);
            let from = process.file(descriptor)?.into();
            let datagram =
                Datagram { from, to: (Ipv4Addr::LOCALHOST, port).into(), payload: process.read(payload, length)? };
            self.counter += 1;
            self.datagrams.insert((arrival, self.counter), datagram);
        }
        Ok(Reply::Return(length))
    }
}
