//! AMQP 0-9-1 as RabbitMQ serves it: the listener, one task for each connection, and the channels
//! in it. [`warren_broker`] carries out what clients ask for.

pub mod channel;
pub mod connection;
pub mod listener;
mod proxied;
pub mod tls;
