//! TLS 1.2 and 1.3 for clients, with rustls.
//!
//! - `server.rs`: the listener's side, with certificates that are reloaded when they change
//! - `login.rs`: which user a client's certificate stands for (EXTERNAL)
//! - `stream.rs`: the encrypted connection

mod login;
mod server;
mod stream;

pub use server::{Secured, Server};
pub use stream::{Half, Stream};
