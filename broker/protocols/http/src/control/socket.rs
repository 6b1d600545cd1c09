//! Creates the control socket's file, and accepts only the node's own system user and root.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::serve::Listener;
use tokio::net::{UnixListener, UnixSocket};
use tokio::sync::Semaphore;
use warren_http_client::MAX_SOCKET_PATH;

use crate::listener::Connection;

/// The connection limit. It is independent of the HTTP listener's, so that clients cannot lock the operator out.
const MAX_CONNECTIONS: usize = 16;

/// Read and write permission for the owner only.
const PRIVATE: u32 = 0o600;

/// The exclusive right to a socket's path. Dropping it removes the socket.
#[derive(Debug)]
pub(super) struct SocketFile {
    path: PathBuf,
    /// The lock file is never removed: two nodes could otherwise lock different files of the same name.
    _lock: File,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The next start replaces a socket that remains.
        let _ = fs::remove_file(&self.path);
    }
}

/// Listens at `path`, replacing the socket of a node that has crashed.
pub(super) fn bind(path: &Path) -> io::Result<(SocketFile, Operators)> {
    let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    fs::create_dir_all(directory)?;
    let lock = File::options().create(true).append(true).mode(PRIVATE).open(path.with_added_extension("lock"))?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => io::Error::new(ErrorKind::AddrInUse, "another running node uses this socket"),
        TryLockError::Error(error) => error,
    })?;
    if fs::symlink_metadata(path).is_ok_and(|found| !found.file_type().is_socket()) {
        return Err(io::Error::new(ErrorKind::AlreadyExists, "the file exists and is not a socket"));
    }

    // A socket's address is shorter than a path may be, so the socket is bound to a short name and renamed.
    // The name is unique to the holder of the lock.
    let name = format!(".{}.sock", lock.metadata()?.ino());
    let draft = directory.join(&name);
    if fs::symlink_metadata(&draft).is_ok() {
        fs::remove_file(&draft)?;
    }
    let socket = UnixSocket::new_stream()?;
    if draft.as_os_str().len() <= MAX_SOCKET_PATH {
        socket.bind(&draft)?;
    } else {
        let directory = File::open(directory)?;
        socket.bind(format!("/proc/self/fd/{}/{name}", directory.as_raw_fd()))?;
    }
    // Nobody can connect before `listen`, so the socket is never open to others, whatever the umask.
    fs::set_permissions(&draft, Permissions::from_mode(PRIVATE))?;
    let listener = socket.listen(128)?;
    fs::rename(&draft, path)?;
    let operators = Operators { listener, permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)) };
    Ok((SocketFile { path: path.to_owned(), _lock: lock }, operators))
}

/// The listener of the control socket.
pub(super) struct Operators {
    listener: UnixListener,
    permits: Arc<Semaphore>,
}

impl Listener for Operators {
    type Io = Connection;
    type Addr = ();

    async fn accept(&mut self) -> (Connection, ()) {
        loop {
            // The semaphore is never closed.
            let permit = Arc::clone(&self.permits).acquire_owned().await.ok();
            let (stream, _) = Listener::accept(&mut self.listener).await;
            // Some shared file systems ignore a file's mode.
            let allowed = [0, rustix::process::geteuid().as_raw()];
            if stream.peer_cred().is_ok_and(|peer| allowed.contains(&peer.uid())) {
                return (Connection::unix(stream, permit), ());
            }
        }
    }

    fn local_addr(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_socket_is_private_and_has_one_owner() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new/node.sock");
        let (file, _listener) = bind(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, PRIVATE);
        assert_eq!(bind(&path).map(drop).unwrap_err().kind(), ErrorKind::AddrInUse);
        std::os::unix::net::UnixStream::connect(&path).unwrap();
        drop(file);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn a_stale_socket_is_replaced_but_no_other_file() {
        let directory = tempfile::tempdir().unwrap();
        let stale = directory.path().join("stale.sock");
        let other = directory.path().join("other");
        drop(std::os::unix::net::UnixListener::bind(&stale).unwrap());
        let _bound = bind(&stale).unwrap();
        std::os::unix::net::UnixStream::connect(&stale).unwrap();
        fs::write(&other, "data").unwrap();
        assert_eq!(bind(&other).map(drop).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&other).unwrap(), "data");
    }
}
