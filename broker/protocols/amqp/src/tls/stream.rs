//! An encrypted connection that can be split into two halves, and can tell without reading whether
//! the client has closed it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::connection::source::{Source, is_closed};

/// A client's encrypted connection.
#[derive(Debug)]
pub struct Stream(pub(super) TlsStream<TcpStream>);

/// One half of the connection, for either reading or writing.
#[derive(Debug)]
pub struct Half(Arc<Mutex<TlsStream<TcpStream>>>);

impl Stream {
    /// The half to read from, and the half to write to.
    #[must_use]
    pub fn into_split(self) -> (Half, Half) {
        let shared = Arc::new(Mutex::new(self.0));
        (Half(Arc::clone(&shared)), Half(shared))
    }
}

impl Source for Half {
    fn has_ended(&self) -> bool {
        is_closed(self.0.lock().get_ref().0)
    }
}

impl AsyncRead for Half {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, into)
    }
}

impl AsyncWrite for Half {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, octets: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(context, octets)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(context)
    }
}
