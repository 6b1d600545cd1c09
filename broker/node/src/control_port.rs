//! Opens the control port (`control.listen`).

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use tokio::net::TcpListener;
use tracing::{info, warn};
use warren_config::Config;
use warren_config::control::{SHARED_PORTS, ports_from};
use warren_http_server::ControlSocket;

use crate::settings;

/// A failure does not stop the node, which serves clients without the port. During a migration, RabbitMQ may hold it.
pub(crate) fn open(socket: &mut ControlSocket, config: &Config) {
    let Some(address) = config.control.listen else { return };
    let opened = settings::trust(config).and_then(|trust| {
        let listener = TcpListener::from_std(bind(address)?)?;
        let bound = listener.local_addr()?;
        socket.serve_port(listener, trust).map(|()| bound)
    });
    match opened {
        Ok(address) => info!(%address, "listening for rabbitmqctl on other machines"),
        Err(error) => warn!(%address, %error, "cannot open control.listen; rabbitmqctl works only on this machine"),
    }
}

fn bind(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    if !SHARED_PORTS.contains(&address.port()) {
        return warren_sockets::bind_tcp(address);
    }
    let mut attempts = ports_from(address.port()).map(|port| warren_sockets::bind_tcp((address.ip(), port).into()));
    let is_in_use = |error: &io::Error| error.kind() == ErrorKind::AddrInUse;
    attempts.find(|bound| !bound.as_ref().is_err_and(is_in_use)).unwrap_or_else(|| Err(ErrorKind::AddrInUse.into()))
}
