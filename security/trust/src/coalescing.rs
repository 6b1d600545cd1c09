//! Joins the small writes of a gRPC call.
//!
//! Different tasks produce the headers and the body of a call, and HTTP/2 flushes each part separately. Every part then
//! costs a TLS record, a system call, and possibly a wake-up of the peer.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tonic::transport::server::Connected;

use crate::Stream;

/// How often a flush lets the other ready tasks run first. It uses no timer, so an idle runtime adds no delay.
const YIELDS: u8 = 3;

/// A stream whose flush also sends what other ready tasks are about to write.
#[derive(Debug)]
pub struct Coalescing<S = Stream> {
    stream: BufWriter<S>,
    /// The yields of the flush in progress.
    yields: u8,
}

impl<S: AsyncWrite> Coalescing<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream: BufWriter::new(stream), yields: 0 }
    }
}

impl<S: AsyncWrite + Connected> Connected for Coalescing<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.get_ref().connect_info()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.yields < YIELDS && !this.stream.buffer().is_empty() {
            this.yields += 1;
            // Unlike `yield_now`, this does not make the runtime poll its sockets, which is a system call too.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let flushed = ready!(Pin::new(&mut this.stream).poll_flush(context));
        this.yields = 0;
        Poll::Ready(flushed)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn a_flush_sends_nothing_at_first_and_then_includes_later_writes() {
        let mut stream = Coalescing::new(Vec::new());
        for expected in ["headers body", "headers bodyheaders body"] {
            let sent = stream.stream.get_ref().len();
            stream.write_all(b"headers").await.unwrap();
            let first_poll = poll_fn(|context| Poll::Ready(Pin::new(&mut stream).poll_flush(context))).await;
            assert!(first_poll.is_pending());
            assert_eq!(stream.stream.get_ref().len(), sent);
            stream.write_all(b" body").await.unwrap();
            stream.flush().await.unwrap();
            assert_eq!(stream.stream.get_ref(), expected.as_bytes());
        }
    }

    #[tokio::test]
    async fn all_bytes_arrive_in_order_at_a_slow_reader() {
        let (near, mut far) = duplex(100);
        let parts: Vec<Vec<u8>> =
            [1, 300, 20_000, 5].into_iter().zip(0..).map(|(size, byte)| vec![byte; size]).collect();
        let send = async {
            let mut stream = Coalescing::new(near);
            for part in &parts {
                stream.write_all(part).await.unwrap();
                stream.flush().await.unwrap();
            }
        };
        let mut received = Vec::new();
        let ((), read) = tokio::join!(send, far.read_to_end(&mut received));
        read.unwrap();
        assert_eq!(received, parts.concat());
    }
}
