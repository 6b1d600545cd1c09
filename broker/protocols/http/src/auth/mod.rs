//! Authentication, authorization and auditing of requests.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod authentication;
pub(crate) mod operator;
mod passive;
pub(crate) mod sessions;

pub(crate) use access::User;
