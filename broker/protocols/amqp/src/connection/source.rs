//! The reading side of a connection. It can also tell whether the client is gone without reading,
//! which is needed while a client's publishes are held back.

use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::AsyncRead;
use tokio::net::{tcp, unix};

/// A stream that a client writes to.
pub trait Source: AsyncRead + Unpin + Send {
    /// Whether the client has closed the stream or is gone, even if there is still something to read.
    fn has_ended(&self) -> bool;
}

impl Source for tcp::OwnedReadHalf {
    fn has_ended(&self) -> bool {
        is_closed(self.as_ref())
    }
}

impl Source for unix::OwnedReadHalf {
    fn has_ended(&self) -> bool {
        is_closed(self.as_ref())
    }
}

#[cfg(test)]
impl Source for tokio::io::ReadHalf<tokio::io::DuplexStream> {
    fn has_ended(&self) -> bool {
        false
    }
}

/// Whether the other side of a socket has closed it.
pub(crate) fn is_closed(socket: &impl AsFd) -> bool {
    let mut watched = [PollFd::new(socket, PollFlags::RDHUP)];
    // This does not wait. If it fails, reading the socket will show the error.
    poll(&mut watched, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}
