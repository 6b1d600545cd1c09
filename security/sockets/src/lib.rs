//! Binds the sockets of a node, with one meaning of `[::]` on every machine.
//!
//! `[::]` accepts IPv6 and IPv4, whatever `net.ipv6.bindv6only` says. On a kernel without IPv6 it stands for `0.0.0.0`.
//! All sockets are non-blocking.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

/// The listen backlog. It is large because all clients reconnect simultaneously after a failover, and a dropped
/// connection attempt is retried only after a second.
const BACKLOG: i32 = 4096;

/// Listens on a TCP address. Port 0 selects a free port.
///
/// # Errors
/// The address is in use, or does not belong to this machine.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let (socket, address) = open(address, SocketType::STREAM)?;
    // Allows a restarted node to bind the port immediately.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// Binds a UDP address. Port 0 selects a free port.
///
/// # Errors
/// The address is in use, or does not belong to this machine.
pub fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let (socket, address) = open(address, SocketType::DGRAM)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket.into())
}

/// Creates a socket, and returns the address to bind it to.
fn open(address: SocketAddr, kind: SocketType) -> io::Result<(OwnedFd, SocketAddr)> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    match rustix::net::socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None) {
        Ok(socket) => {
            if address.is_ipv6() {
                sockopt::set_ipv6_v6only(&socket, false)?;
            }
            Ok((socket, address))
        }
        Err(Errno::AFNOSUPPORT) if address.ip() == Ipv6Addr::UNSPECIFIED => {
            open((Ipv4Addr::UNSPECIFIED, address.port()).into(), kind)
        }
        Err(error) => Err(error.into()),
    }
}

/// Makes a TCP connection fail if its other end has vanished. Probes begin after `idle` without traffic, and the
/// connection fails if none is answered within the same time again.
///
/// # Errors
/// The socket is not a TCP socket, or `idle` is zero.
pub fn enable_keepalive(socket: impl AsFd, idle: Duration) -> io::Result<()> {
    const PROBES: u32 = 4;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, idle)?;
    sockopt::set_tcp_keepintvl(&socket, idle / PROBES)?;
    sockopt::set_tcp_keepcnt(&socket, PROBES)?;
    Ok(())
}

/// Whether the error of a connection attempt shows that the host has answered, but the port is closed. An attempt is
/// reset, not refused, if the listener closes while the connection is in its backlog.
#[must_use]
pub fn is_port_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
}

/// The address that a socket for `listen` is bound to on this machine.
#[must_use]
pub fn effective(listen: SocketAddr) -> SocketAddr {
    open(listen, SocketType::DGRAM).map_or(listen, |(_, address)| address)
}

/// Converts `[::ffff:a.b.c.d]`, as which a dual-stack socket reports an IPv4 peer, to IPv4. Other addresses keep their scope.
#[must_use]
pub fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Whether a socket that is bound to `listen` can exchange packets with addresses of the family of `peer`.
#[must_use]
pub fn supports(listen: SocketAddr, peer: SocketAddr) -> bool {
    listen.ip() == Ipv6Addr::UNSPECIFIED || listen.is_ipv4() == peer.is_ipv4()
}

/// The local address from which this machine would send to `peer`. No packet is sent.
///
/// # Errors
/// The machine has no route to `peer`, or no address of its family.
pub fn source_towards(peer: SocketAddr) -> io::Result<SocketAddr> {
    let socket = match peer {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?,
    };
    socket.connect(peer)?;
    socket.local_addr()
}

/// The name of an address's family, for messages.
#[must_use]
pub fn family(address: SocketAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn an_ipv4_client_of_a_dual_stack_listener_has_an_ipv4_address() {
        let listener = bind_tcp((Ipv6Addr::UNSPECIFIED, 0).into()).unwrap();
        listener.set_nonblocking(false).unwrap();
        let client = TcpStream::connect((Ipv4Addr::LOCALHOST, listener.local_addr().unwrap().port())).unwrap();
        assert_eq!(canonical(listener.accept().unwrap().1), client.local_addr().unwrap());
    }

    #[test]
    fn a_port_that_closes_during_a_connection_attempt_is_closed() {
        let listener = bind_tcp((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        drop(listener);
        // A non-blocking attempt reads this error if its task runs only now.
        assert!(is_port_closed(&client.peek(&mut [0]).unwrap_err()));
        assert!(is_port_closed(&Errno::CONNREFUSED.into()));
        assert!(!is_port_closed(&Errno::HOSTUNREACH.into()));
    }

    #[test]
    fn only_the_ipv6_wildcard_supports_both_families() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let families = |listen| ["192.0.2.1:1", "[2001:db8::1]:1"].map(|peer| supports(address(listen), address(peer)));
        assert_eq!(["[::]:1", "0.0.0.0:1", "[::1]:1"].map(families), [[true, true], [true, false], [false, true]]);
        assert_eq!(canonical(address("[fe80::1%2]:1")), address("[fe80::1%2]:1"));
    }
}
