//! TLS 1.2 and 1.3 for clients, with rustls.

mod server;
mod stream;
mod subject;

pub use server::{Server, load};
