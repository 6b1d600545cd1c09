//! Examines the first bytes of a connection, so that several protocols can share a port.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use super::{ReadHalf, Socket};

/// A reader that first returns the bytes that were examined.
struct Rewound {
    seen: Bytes,
    reader: Box<dyn ReadHalf>,
}

impl AsyncRead for Rewound {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.seen.is_empty() {
            return Pin::new(&mut self.reader).poll_read(cx, buf);
        }
        let count = self.seen.len().min(buf.remaining());
        buf.put_slice(&self.seen[..count]);
        self.seen.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl ReadHalf for Rewound {
    fn is_disconnected(&self) -> bool {
        self.reader.is_disconnected()
    }
}

impl Socket {
    /// Reads just enough to decide whether the input begins with one of these protocol headers. The returned socket
    /// still has all of its input.
    ///
    /// # Errors
    /// The read fails, or the input ends first.
    pub(crate) async fn begins_with(self, headers: &[&[u8; 8]]) -> io::Result<(Self, bool)> {
        let Self { mut reader, writer } = self;
        let mut seen = [0; 8];
        let mut count = 0;
        while count < seen.len() && headers.iter().any(|header| header.starts_with(&seen[..count])) {
            match reader.read(&mut seen[count..]).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => count += read,
            }
        }
        let reader = Box::new(Rewound { seen: Bytes::copy_from_slice(&seen[..count]), reader });
        Ok((Self { reader, writer }, count == seen.len() && headers.contains(&&seen)))
    }
}
