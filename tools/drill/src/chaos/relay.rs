//! The connections between sites pass through a relay, which can hold them up.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::evidence::Observation;

/// Forwards TCP connections, until it is dropped.
#[derive(Default)]
pub(super) struct Relay {
    is_cut: watch::Sender<bool>,
    listeners: JoinSet<()>,
    connections: Arc<Connections>,
}

/// Counts the connections that have reached their target.
#[derive(Default)]
struct Connections {
    total: AtomicUsize,
    transferring: AtomicUsize,
    silenced: AtomicUsize,
}

impl Relay {
    /// Returns a new address that leads to `target`.
    pub(super) fn open(&mut self, target: SocketAddr, runtime: &Handle) -> io::Result<SocketAddr> {
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
        let address = listener.local_addr()?;
        let is_cut = self.is_cut.subscribe();
        let connections = Arc::clone(&self.connections);
        let accept = async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, target, is_cut.clone(), Arc::clone(&connections)));
            }
        };
        self.listeners.spawn_on(accept, runtime);
        Ok(address)
    }

    /// A cut silences all connections, and its end closes them. The data in transit is lost.
    pub(super) fn set_cut(&self, is_cut: bool) {
        self.is_cut.send_replace(is_cut);
    }

    /// Observes whether a cut has taken effect. It has none if the sites do not use the relay.
    pub(super) fn observe_cut(&self) -> Observation {
        let Connections { total, transferring, silenced } = &*self.connections;
        let [total, transferring, silenced] = [total, transferring, silenced].map(|count| count.load(SeqCst));
        let state = format!("of {total} connections so far, {silenced} are silenced and {transferring} transfer data");
        Observation::of(total > 0 && transferring == 0, state)
    }
}

async fn forward(
    mut client: TcpStream,
    target: SocketAddr,
    mut is_cut: watch::Receiver<bool>,
    connections: Arc<Connections>,
) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    connections.transferring.fetch_add(1, SeqCst);
    connections.total.fetch_add(1, SeqCst);
    let copied = tokio::select! {
        biased;
        _ = is_cut.wait_for(|is_cut| *is_cut) => None,
        copied = tokio::io::copy_bidirectional(&mut client, &mut server) => Some(copied),
    };
    connections.silenced.fetch_add(usize::from(copied.is_none()), SeqCst);
    connections.transferring.fetch_sub(1, SeqCst);
    if let Some(copied) = copied {
        return copied.map(drop);
    }
    let _ = is_cut.wait_for(|is_cut| !is_cut).await;
    connections.silenced.fetch_sub(1, SeqCst);
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::{Read, Write};
    use std::time::Duration;

    use warren_local_cluster::Interrupts;

    use super::*;
    use crate::Evidence;

    #[test]
    fn only_the_cut_of_a_relay_in_use_has_an_effect() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let mut relay = Relay::default();
        let target = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = relay.open(target.local_addr().unwrap(), runtime.handle()).unwrap();
        assert!(matches!(relay.observe_cut(), Observation::Pending(_)));
        let mut client = std::net::TcpStream::connect(address).unwrap();
        client.write_all(b"x").unwrap();
        let (mut server, _) = target.accept().unwrap();
        server.read_exact(&mut [0]).unwrap();
        assert!(matches!(relay.observe_cut(), Observation::Pending(_)));
        relay.set_cut(true);
        let evidence =
            Evidence::collect(&"cut", Duration::from_secs(60), &Interrupts::default(), || Ok(relay.observe_cut()));
        assert_eq!(evidence.unwrap().observed, "of 1 connections so far, 1 are silenced and 0 transfer data");
    }
}
