//! Finds the retained messages of a filter. A wildcard can make this visit every topic, so it runs on a thread of its
//! own, and only one search of a virtual host runs at a time.

use std::sync::Arc;

use tokio::sync::{Mutex, MutexGuard};
use warren_membership::clock;

use crate::follower::Follower;
use crate::state::Retained;

/// Up to this many topics are searched on the caller's thread.
const FEW_TOPICS: usize = 64;

/// The locks of one virtual host.
#[derive(Default)]
pub(crate) struct Searches {
    /// Searches wait here, so that a change of the state waits for at most one of them.
    turn: Arc<Mutex<()>>,
    running: Arc<Mutex<()>>,
}

impl Searches {
    /// Waits for the current search. Hold the result while changing the state, whose own lock would block the thread.
    pub(crate) async fn exclude(&self) -> MutexGuard<'_, ()> {
        self.running.lock().await
    }
}

impl Follower {
    /// The unexpired retained messages that match a filter, or all of them, by ascending topic.
    pub(crate) async fn search(self: Arc<Self>, filter: Option<String>) -> Vec<Arc<Retained>> {
        let is_exact = filter.as_ref().is_some_and(|filter| !filter.contains(['+', '#']));
        if is_exact || self.state.read().retained.len() <= FEW_TOPICS {
            return by_topic(self.state.read().retained.matching(filter.as_deref(), clock::wall()));
        }
        let turn = Arc::clone(&self.searches.turn).lock_owned().await;
        let running = Arc::clone(&self.searches.running).lock_owned().await;
        let search = warren_tasks::spawn_blocking(move || {
            let _turn = turn;
            let found = self.state.read().retained.matching(filter.as_deref(), clock::wall());
            drop(running);
            by_topic(found)
        });
        match search.await {
            Ok(found) => found,
            // The node is stopping.
            Err(_) => std::future::pending().await,
        }
    }
}

fn by_topic(mut messages: Vec<Arc<Retained>>) -> Vec<Arc<Retained>> {
    messages.sort_by_cached_key(|message| message.publication().topic.to_owned());
    messages
}
