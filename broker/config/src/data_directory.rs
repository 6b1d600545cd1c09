//! Decides whether a node may use a data directory, and keeps the directory private. The checks change nothing.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::Access;
use rustix::io::Errno;

/// Entries that only a data directory of RabbitMQ has.
const RABBITMQ_ENTRIES: [&str; 5] = ["msg_stores", "schema.DAT", "quorum", "coordination", "cluster_nodes.config"];
/// The store's directories with messages and password hashes.
const STORE: [&str; 3] = ["db", "segments", "aside"];
/// The permission bits of users who are neither the owner nor in the group.
const OTHERS: u32 = 0o007;

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// RabbitMQ has written to these directories, and Warren to none beside them.
    #[error(
        "found RabbitMQ's data, which Warren cannot read, in {}. Start Warren on an empty volume or directory \
         (RABBITMQ_MNESIA_BASE or node.data), and move the definitions and messages from the running RabbitMQ with \
         `warren migrate`. Compose reuses a container's unnamed volume; if the data is not needed, run `docker compose \
         up --renew-anon-volumes`",
        list(.0)
    )]
    RabbitMq(Vec<PathBuf>),
    /// Both brokers have written to the volume.
    #[error(
        "found both Warren's data, in {}, and RabbitMQ's data, which Warren cannot read. Keep this volume. To continue \
         with Warren's data, move {} to another place. If RabbitMQ holds messages that you need, run it on a copy of the \
         volume, and use `warren migrate`",
        list(own),
        list(foreign)
    )]
    Mixed {
        /// Warren's data directories.
        own: Vec<PathBuf>,
        /// RabbitMQ's files and directories.
        foreign: Vec<PathBuf>,
    },
    /// The directory has no data, but this subdirectory has.
    #[error(
        "the data directory has no data, but its subdirectory {} has; set node.data to that, or mount the volume one \
         level higher",
        .0.display()
    )]
    Nested(PathBuf),
    /// A node with another hostname runs in the directory.
    #[error(
        "{} is in use by another process, under another hostname; stop it, or give each node its own volume or a \
         RABBITMQ_NODENAME such as rabbit@HOST",
        .0.display()
    )]
    InUse(PathBuf),
    /// The node's user lacks a permission.
    #[error(
        "cannot write {0}: Permission denied. It belongs to UID {owner}, and the node runs as UID {user}. Give that user \
         the data directory with `mkdir -p {1} && chown -R {user} {1}` (for a container, use the volume's path on \
         the host), or run the node as the owner (`--user {owner}`)",
        path.display(),
        data.display()
    )]
    Denied {
        /// The data directory.
        data: PathBuf,
        /// The directory that denies the access.
        path: PathBuf,
        /// The UID of its owner.
        owner: u32,
        /// The node's UID.
        user: u32,
    },
    /// It is not writable for another reason.
    #[error("cannot write {}: {error}", path.display())]
    Unwritable {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

fn list(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.to_string_lossy()).collect::<Vec<_>>().join(", ")
}

/// The entries of a directory in alphabetical order; none if it is unreadable.
pub(crate) fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut found: Vec<_> = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    found.sort();
    found
}

/// Whether a node has stored data in a directory. A reset leaves only the lock.
pub(crate) fn has_data(directory: &Path) -> bool {
    entries(&directory.join("db")).iter().any(|file| !file.ends_with("LOCK"))
}

/// Whether two paths lead to one directory, possibly through links or mounts.
pub(crate) fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
    identity(one).is_some() && identity(one) == identity(other)
}

/// The entries of a directory that show that RabbitMQ has used it.
pub(crate) fn rabbitmq_entries(directory: &Path) -> Vec<PathBuf> {
    RABBITMQ_ENTRIES.iter().map(|name| directory.join(name)).filter(|entry| entry.exists()).collect()
}

/// Fails with all data in these directories if RabbitMQ has written to any.
pub(crate) fn refuse_rabbitmq(directories: &[PathBuf]) -> Result<(), StorageError> {
    let own: Vec<PathBuf> = directories.iter().filter(|it| has_data(it)).cloned().collect();
    let mut foreign = Vec::new();
    for directory in directories {
        let found = rabbitmq_entries(directory);
        if own.contains(directory) {
            foreign.extend(found);
        } else if !found.is_empty() {
            foreign.push(directory.clone());
        }
    }
    if foreign.is_empty() {
        return Ok(());
    }
    Err(if own.is_empty() { StorageError::RabbitMq(foreign) } else { StorageError::Mixed { own, foreign } })
}

/// Checks that a node would not start beside data that it ignores.
///
/// # Errors
/// The directory has RabbitMQ's data, or is the parent of the image's data directory.
pub fn check_contents(data: &Path) -> Result<(), StorageError> {
    refuse_rabbitmq(&[data.to_owned()])?;
    let nested = data.join("data");
    if !has_data(data) && has_data(&nested) { Err(StorageError::Nested(nested)) } else { Ok(()) }
}

/// Checks that this user may create or write the directory. The store reports all other obstacles.
///
/// # Errors
/// [`StorageError::Denied`]
pub fn check_access(data: &Path) -> Result<(), StorageError> {
    let nearest = data.ancestors().find(|path| path.exists()).map(Path::to_owned);
    for path in nearest.into_iter().chain(STORE.map(|name| data.join(name))) {
        let Some(metadata) = path.metadata().ok().filter(fs::Metadata::is_dir) else { continue };
        let needed = Access::WRITE_OK | Access::EXEC_OK;
        if rustix::fs::accessat(rustix::fs::CWD, &path, needed, rustix::fs::AtFlags::EACCESS) == Err(Errno::ACCESS) {
            let user = rustix::process::geteuid().as_raw();
            return Err(StorageError::Denied { data: data.to_owned(), path, owner: metadata.uid(), user });
        }
    }
    Ok(())
}

/// Creates the directory if it is missing, and closes it to other users if it is empty. A directory with other files
/// may be shared on purpose.
///
/// # Errors
/// The directory cannot be created.
pub fn create(data: &Path) -> io::Result<()> {
    fs::create_dir_all(data)?;
    if entries(data).iter().all(|entry| entry.ends_with("lost+found")) {
        // A mount point may belong to another user. `protect_store` covers that.
        let _ = close_to_others(data);
    }
    Ok(())
}

/// Closes the store's directories to other users, if the data directory is open to them.
///
/// # Errors
/// A directory cannot be created, or belongs to another user.
pub fn protect_store(data: &Path) -> io::Result<()> {
    if data.metadata()?.mode() & OTHERS == 0 {
        return Ok(());
    }
    for directory in STORE.map(|name| data.join(name)) {
        DirBuilder::new().recursive(true).mode(0o770).create(&directory)?;
        close_to_others(&directory)?;
    }
    Ok(())
}

/// Whether other users can reach the store's files.
#[must_use]
pub fn is_exposed(data: &Path) -> bool {
    let is_closed = |path: &Path| path.metadata().is_ok_and(|metadata| metadata.mode() & OTHERS == 0);
    !is_closed(data) && !STORE.iter().all(|name| is_closed(&data.join(name)))
}

fn close_to_others(directory: &Path) -> io::Result<()> {
    let mode = directory.metadata()?.mode();
    if mode & OTHERS == 0 { Ok(()) } else { fs::set_permissions(directory, Permissions::from_mode(mode & !OTHERS)) }
}
