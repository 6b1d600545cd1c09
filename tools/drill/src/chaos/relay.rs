//! The connections between sites pass through a relay, which can hold them up.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Forwards TCP connections, until it is dropped.
#[derive(Default)]
pub(super) struct Relay {
    is_cut: watch::Sender<bool>,
    listeners: JoinSet<()>,
}

impl Relay {
    /// Returns a new address that leads to `target`.
    pub(super) fn open(&mut self, target: SocketAddr, runtime: &Handle) -> io::Result<SocketAddr> {
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
        let (address, is_cut) = (listener.local_addr()?, self.is_cut.subscribe());
        let accept = async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, target, is_cut.clone()));
            }
        };
        self.listeners.spawn_on(accept, runtime);
        Ok(address)
    }

    /// A cut silences all connections, and its end closes them. The data in transit is lost.
    pub(super) fn set_cut(&self, is_cut: bool) {
        self.is_cut.send_replace(is_cut);
    }
}

async fn forward(mut client: TcpStream, target: SocketAddr, mut is_cut: watch::Receiver<bool>) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    tokio::select! {
        biased;
        _ = is_cut.wait_for(|is_cut| *is_cut) => {}
        copied = tokio::io::copy_bidirectional(&mut client, &mut server) => return copied.map(drop),
    }
    let _ = is_cut.wait_for(|is_cut| !is_cut).await;
    Ok(())
}
