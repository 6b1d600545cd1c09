//! The two halves of a client's socket.

use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::net::{TcpStream, UnixStream, tcp, unix};

/// A client's byte stream. The halves are boxed so that a protocol is compiled once for all transports. This costs a
/// dynamic call per read or write, each of which carries a whole batch of messages.
pub struct Socket {
    /// The data from the client.
    pub reader: Box<dyn ReadHalf>,
    /// The data to the client.
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
}

/// The reading half of a socket.
pub trait ReadHalf: AsyncRead + Send + Unpin {
    /// Whether the client has disconnected, even if unread data remains. Does not block or read.
    fn is_disconnected(&self) -> bool;
}

impl ReadHalf for tcp::OwnedReadHalf {
    fn is_disconnected(&self) -> bool {
        is_closed(self.as_ref())
    }
}

impl ReadHalf for unix::OwnedReadHalf {
    fn is_disconnected(&self) -> bool {
        is_closed(self.as_ref())
    }
}

impl ReadHalf for tokio::io::ReadHalf<DuplexStream> {
    /// An in-memory stream reveals its end only to a read.
    fn is_disconnected(&self) -> bool {
        false
    }
}

impl From<TcpStream> for Socket {
    fn from(stream: TcpStream) -> Self {
        let (reader, writer) = stream.into_split();
        Self { reader: Box::new(reader), writer: Box::new(writer) }
    }
}

impl From<UnixStream> for Socket {
    fn from(stream: UnixStream) -> Self {
        let (reader, writer) = stream.into_split();
        Self { reader: Box::new(reader), writer: Box::new(writer) }
    }
}

/// For the tests of protocols.
impl From<DuplexStream> for Socket {
    fn from(stream: DuplexStream) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        Self { reader: Box::new(reader), writer: Box::new(writer) }
    }
}

/// Whether the peer has closed the socket.
pub(crate) fn is_closed(socket: &impl AsFd) -> bool {
    let mut sockets = [PollFd::new(socket, PollFlags::RDHUP)];
    // If the call fails, the next read reports the error.
    poll(&mut sockets, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}
