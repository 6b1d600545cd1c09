//! A broker that only passes messages on: one thread, without storage, replication, routing or authentication. Its
//! results in `make versus` show what the clients and their sockets cost.
//!
//! It listens on a free loopback port, and prints its URI. It supports the part of AMQP 0-9-1 that `warren bench` uses
//! with confirms and acknowledgements, and disconnects a client that sends another method.

mod queues;
mod session;

use std::io;
use std::net::Ipv4Addr;
use std::rc::Rc;

use tokio::net::TcpSocket;
use tokio::task::{LocalSet, spawn_local};

use queues::Queues;

/// All clients of a load connect simultaneously.
const BACKLOG: u32 = 1024;

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    LocalSet::new().run_until(listen()).await
}

async fn listen() -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let listener = socket.listen(BACKLOG)?;
    println!("amqp://{}", listener.local_addr()?);
    let queues = Rc::new(Queues::default());
    loop {
        let (socket, client) = listener.accept().await?;
        let served = session::serve(socket, Rc::clone(&queues));
        spawn_local(async move {
            if let Err(error) = served.await {
                eprintln!("disconnecting {client}: {error}");
            }
        });
    }
}
