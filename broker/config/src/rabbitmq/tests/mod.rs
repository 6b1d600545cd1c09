#![allow(clippy::unwrap_used, clippy::panic)]

mod cluster;
mod keys;
mod sources;
mod syntax;

use super::testing::{self, error, load};
use super::{Loaded, Note};
use crate::Config;

fn conf(text: &str) -> Config {
    load(&[("rabbitmq.conf", text)], &[]).config
}

fn conf_error(text: &str) -> String {
    error(&[("rabbitmq.conf", text)], &[])
}

fn warnings(loaded: &Loaded) -> Vec<&str> {
    loaded.notes.iter().filter_map(|note| if let Note::Warning(text) = note { Some(&**text) } else { None }).collect()
}
