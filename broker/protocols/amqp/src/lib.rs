//! AMQP 0-9-1 as RabbitMQ serves it. This crate holds the protocol's state machine and maps its methods to the client
//! layer, [`warren_client_layer`]. The codec is [`warren_amqp`].

mod channel;
mod connection;
mod fault;
mod output;

pub use connection::{AmqpServer, Settings};
