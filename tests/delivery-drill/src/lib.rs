//! Processes to be killed: what the drill and the tests of `warren-client` share.

pub mod mariadb;
pub mod part;
pub mod port;
