//! HTTP over a node's control socket, or over another stream that needs no login.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport};
use ureq::{Agent, Error};

/// The longest path that fits into the address of a Unix socket, in bytes.
pub const MAX_SOCKET_PATH: usize = 107;

/// A connection to a node's control socket or control port.
pub trait ControlStream: Read + Write + fmt::Debug + Send + Sync {
    /// Limits each of the following reads and writes.
    ///
    /// # Errors
    /// The socket has failed.
    fn set_timeout(&self, timeout: Option<Duration>) -> io::Result<()>;
}

impl ControlStream for UnixStream {
    fn set_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.set_read_timeout(timeout).and(self.set_write_timeout(timeout))
    }
}

/// Opens the connection of one request.
pub(crate) struct Dial(pub(crate) Box<dyn Fn() -> io::Result<Box<dyn ControlStream>> + Send + Sync>);

impl fmt::Debug for Dial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dial")
    }
}

/// An agent that sends every request over a new connection from `dial`.
pub(crate) fn agent(config: Config, dial: Dial) -> Agent {
    Agent::with_parts(config, dial, NoResolver)
}

/// Connects to the control socket at `path`, which may exceed [`MAX_SOCKET_PATH`].
///
/// # Errors
/// No node listens there, or this user may not use the socket.
pub fn connect_socket(path: &Path) -> io::Result<UnixStream> {
    if path.as_os_str().len() <= MAX_SOCKET_PATH {
        return UnixStream::connect(path);
    }
    let file = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    UnixStream::connect(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

#[derive(Debug)]
struct NoResolver;

impl Resolver for NoResolver {
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        Ok(self.empty())
    }
}

impl Connector for Dial {
    type Out = Socket;

    fn connect(&self, details: &ConnectionDetails<'_>, _: Option<()>) -> Result<Option<Socket>, Error> {
        let buffers = LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(Some(Socket { stream: (self.0)()?, buffers }))
    }
}

#[derive(Debug)]
pub(crate) struct Socket {
    stream: Box<dyn ControlStream>,
    buffers: LazyBuffers,
}

fn failure(error: io::Error, timeout: NextTimeout) -> Error {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => Error::Timeout(timeout.reason),
        _ => error.into(),
    }
}

impl Transport for Socket {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.stream.set_timeout(timeout.not_zero().map(|left| *left))?;
        match self.stream.write_all(&self.buffers.output()[..amount]).and_then(|()| self.stream.flush()) {
            // The node may respond and close without reading the body. Its response can still be read.
            Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => Ok(()),
            written => written.map_err(|error| failure(error, timeout)),
        }
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.stream.set_timeout(timeout.not_zero().map(|left| *left))?;
        let amount = loop {
            match self.stream.read(self.buffers.input_append_buf()) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => break read.map_err(|error| failure(error, timeout))?,
            }
        };
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    /// Connecting costs little, so connections are not reused.
    fn is_open(&mut self) -> bool {
        false
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixListener;
    use std::time::Duration;

    use crate::Client;

    #[test]
    fn a_response_is_read_although_the_node_skips_the_body() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let node = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut [0]).unwrap();
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
        });
        // The body exceeds the socket's buffer, so the node closes while the client writes.
        let client = Client::over_socket(&path, Duration::from_secs(60));
        client.post_text::<()>("/", "x".repeat(8 << 20)).unwrap();
        node.join().unwrap();
    }
}
