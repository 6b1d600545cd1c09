//! A TCP proxy for PostgreSQL and MySQL that cuts some connections during COMMIT. The client gets the
//! same error whether or not the transaction has committed.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

use crate::shop::Error;

/// Of this many commits, one is cut before it reaches the server, and one after.
const PERIOD: u64 = 40;
/// The statement as sqlx sends it to PostgreSQL and to MySQL.
const COMMITS: [&[u8]; 2] = [b"Q\0\0\0\x0bCOMMIT\0", b"\x03COMMIT"];

/// How many connections were cut.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Cuts {
    /// The server never received the COMMIT.
    pub(crate) before_commit: u64,
    /// The server committed, and its response was dropped.
    pub(crate) after_commit: u64,
}

#[derive(Default)]
struct Counters {
    is_stopped: AtomicBool,
    commits: AtomicU64,
    before: AtomicU64,
    after: AtomicU64,
}

/// The proxy. Dropping it closes all of its connections.
pub(crate) struct Proxy {
    /// The database's URL through the proxy.
    pub(crate) url: String,
    counters: Arc<Counters>,
    task: JoinHandle<()>,
}

impl Proxy {
    pub(crate) async fn start(database: &str) -> Result<Self, Error> {
        let server = database.split(['@', '/']).nth(3).filter(|_| database.contains('@'));
        let server = server.ok_or("--cut-commits requires a database server")?.to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = database.replace(&server, &listener.local_addr()?.to_string());
        let counters = Arc::<Counters>::default();
        let task = tokio::spawn(accept(listener, server, Arc::clone(&counters)));
        Ok(Self { url, counters, task })
    }

    /// Stops cutting connections, and returns how many were cut.
    pub(crate) fn stop_cutting(&self) -> Cuts {
        self.counters.is_stopped.store(true, Relaxed);
        self.cuts()
    }

    pub(crate) fn cuts(&self) -> Cuts {
        Cuts { before_commit: self.counters.before.load(Relaxed), after_commit: self.counters.after.load(Relaxed) }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, server: String, counters: Arc<Counters>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        connections.spawn(forward(client, server.clone(), Arc::clone(&counters)));
    }
}

async fn forward(mut client: TcpStream, server: String, counters: Arc<Counters>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let mut request = vec![0; 16 << 10];
    let mut response = vec![0; 16 << 10];
    loop {
        tokio::select! {
            read = server.read(&mut response) => match read? {
                0 => return Ok(()),
                length => client.write_all(&response[..length]).await?,
            },
            read = client.read(&mut request) => {
                let request = &request[..read?];
                if request.is_empty() {
                    return Ok(());
                }
                let is_commit = COMMITS.iter().any(|commit| request.ends_with(commit));
                let turn = (is_commit && !counters.is_stopped.load(Relaxed)).then(|| counters.commits.fetch_add(1, Relaxed) % PERIOD);
                if turn == Some(PERIOD / 2) {
                    counters.before.fetch_add(1, Relaxed);
                    return Ok(());
                }
                server.write_all(request).await?;
                if turn == Some(PERIOD - 1) {
                    server.read_u8().await?;
                    counters.after.fetch_add(1, Relaxed);
                    return Ok(());
                }
            }
        }
    }
}
