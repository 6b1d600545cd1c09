//! Supervised processes, shared by the drill and the tests of `warren-client`.

pub mod mariadb;
pub mod port;
pub mod process;
