//! Opens and closes the listeners of the messaging protocols while the node runs: for plugins that are enabled or
//! disabled, and when an operator suspends them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;
use warren_client_layer::listener::{Binding, Listener};
use warren_config::ProtocolListener;
use warren_membership::Membership;

use crate::protocols::{self, Description, Handlers};

/// How long clients may take to close their connections when their listener is removed.
const CLOSE_CLIENTS: Duration = Duration::from_secs(5);

/// The listeners of all messaging protocols.
pub(super) struct Listeners {
    handlers: Handlers,
    membership: Membership,
    /// The listeners of the optional protocols, for the API.
    listed: watch::Sender<Vec<Description>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: Vec<Entry>,
    /// Before the node serves clients, sockets are bound but do not accept.
    is_serving: bool,
    is_suspended: bool,
}

/// A listener and its connections.
struct Entry {
    /// `None` for AMQP.
    description: Option<Description>,
    binding: Binding,
    socket: Socket,
    connections: TaskTracker,
    /// Closes the connections.
    stop: CancellationToken,
}

enum Socket {
    Bound(Box<Listener>),
    Accepting(JoinHandle<()>),
    Closed,
}

impl Entry {
    fn new(description: Option<Description>, listener: Listener, handlers: &Handlers) -> Self {
        let binding = listener.binding();
        let socket = Socket::Bound(Box::new(listener));
        Self { description, binding, socket, connections: TaskTracker::new(), stop: handlers.stop.child_token() }
    }

    fn option(&self) -> Option<&str> {
        self.description.as_ref().map(|description| description.option.as_str())
    }

    fn accept(&mut self, handlers: &Handlers) {
        self.socket = match std::mem::replace(&mut self.socket, Socket::Closed) {
            Socket::Bound(listener) => {
                let clients = Arc::clone(&handlers.clients);
                let handler = handlers.of(self.description.as_ref());
                Socket::Accepting(listener.spawn(clients, handler, self.connections.clone(), self.stop.clone()))
            }
            other => other,
        };
    }

    /// Completes when the port is free. The connections continue.
    async fn close_socket(&mut self) {
        if let Socket::Accepting(task) = std::mem::replace(&mut self.socket, Socket::Closed) {
            task.abort();
            // A listener's panic was already logged.
            let _ = task.await;
        }
    }
}

/// Closes listeners, and then their connections.
async fn close(mut entries: Vec<Entry>) {
    for entry in &mut entries {
        entry.close_socket().await;
        entry.stop.cancel();
        entry.connections.close();
    }
    let closed = async {
        for entry in &entries {
            entry.connections.wait().await;
        }
    };
    if tokio::time::timeout(CLOSE_CLIENTS, closed).await.is_err() {
        info!("some clients did not close their connections in time");
    }
}

impl Listeners {
    /// Takes over the listeners that were bound at the start. They accept no clients before [`Self::start`].
    pub(super) fn new(
        amqp: Vec<Listener>,
        optional: Vec<(Description, Listener)>,
        handlers: Handlers,
        membership: Membership,
        listed: watch::Sender<Vec<Description>>,
    ) -> Self {
        let amqp = amqp.into_iter().map(|listener| Entry::new(None, listener, &handlers));
        let optional = optional.into_iter().map(|(it, listener)| Entry::new(Some(it), listener, &handlers));
        let state = State { entries: amqp.chain(optional).collect(), ..State::default() };
        Self { handlers, membership, listed, state: Mutex::new(state) }
    }

    /// Starts to accept clients.
    pub(super) async fn start(&self) {
        warren_kafka_server::index_offsets(&self.handlers.clients);
        let mut state = self.state.lock().await;
        state.is_serving = true;
        self.apply(&mut state).await;
    }

    /// Closes all listeners and connections permanently.
    pub(super) async fn stop(&self) {
        self.handlers.stop.cancel();
        close(std::mem::take(&mut self.state.lock().await.entries)).await;
    }

    /// Replaces the listeners of the optional protocols. Those that stay keep their connections.
    ///
    /// # Errors
    /// A new listener cannot be bound, or its certificate cannot be loaded. Nothing has changed then.
    pub(super) async fn set_optional(&self, wanted: &[ProtocolListener]) -> io::Result<()> {
        let mut state = self.lock().await?;
        let is_new = |new: &&ProtocolListener| state.entries.iter().all(|old| old.option() != Some(&new.option));
        let added = protocols::bind(wanted.iter().filter(is_new).cloned().collect())?;
        let is_removed = |old: &mut Entry| old.option().is_some_and(|old| wanted.iter().all(|new| new.option != old));
        let removed: Vec<Entry> = state.entries.extract_if(.., is_removed).collect();
        state.entries.extend(added.into_iter().map(|(it, listener)| Entry::new(Some(it), listener, &self.handlers)));
        self.apply(&mut state).await;
        for description in removed.iter().filter_map(|entry| entry.description.as_ref()) {
            info!(address = %description.address, "closing the {} listener and its connections", description.name);
        }
        close(removed).await;
        Ok(())
    }

    /// Closes or reopens all ports. Existing connections continue.
    ///
    /// # Errors
    /// A port cannot be bound again. All ports stay closed then.
    pub(super) async fn set_suspended(&self, is_suspended: bool) -> io::Result<()> {
        let mut state = self.lock().await?;
        if state.is_suspended && !is_suspended {
            let reopened: io::Result<Vec<Listener>> = state.entries.iter().map(|entry| entry.binding.bind()).collect();
            for (entry, listener) in state.entries.iter_mut().zip(reopened?) {
                entry.socket = Socket::Bound(Box::new(listener));
            }
        }
        state.is_suspended = is_suspended;
        self.apply(&mut state).await;
        Ok(())
    }

    async fn lock(&self) -> io::Result<tokio::sync::MutexGuard<'_, State>> {
        let state = self.state.lock().await;
        if self.handlers.stop.is_cancelled() { Err(io::Error::other("the node is stopping")) } else { Ok(state) }
    }

    /// Brings the sockets, the API's list and the advertised addresses in line with the state.
    async fn apply(&self, state: &mut State) {
        for entry in &mut state.entries {
            if state.is_suspended {
                entry.close_socket().await;
            } else if state.is_serving {
                entry.accept(&self.handlers);
            }
        }
        let optional: Vec<Description> = state.entries.iter().filter_map(|entry| entry.description.clone()).collect();
        let advertised = optional.iter().filter(|_| !state.is_suspended).map(|it| it.advertised.clone()).collect();
        self.listed.send_replace(optional);
        self.membership.set_listeners(advertised).await;
    }
}
