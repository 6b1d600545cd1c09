//! Requests to the other site, at whichever of its nodes answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use warren_http_client::model::{SiteAccess, StandbyView};
use warren_http_client::{Client, ClientError, Target};

use super::{STANDBY, conflict};
use crate::ApiError;

/// The format of what sites send each other: the first octet, before postcard's encoding.
const FORMAT: u8 = 1;

pub(super) struct Remote {
    access: SiteAccess,
    nodes: Vec<Arc<Client>>,
    /// Counts failures, and so says which node is asked next.
    failures: AtomicUsize,
}

impl Remote {
    pub(super) fn new(access: &SiteAccess) -> Self {
        Self::waiting(access, crate::PATIENCE)
    }

    /// Waits for each answer for so long.
    pub(super) fn waiting(access: &SiteAccess, patience: Duration) -> Self {
        let client = |node: &String| {
            let SiteAccess { username, password, authorities, .. } = access.clone();
            Arc::new(Client::with_timeout(Target { node: node.clone(), authorities, username, password }, patience))
        };
        Self { access: access.clone(), nodes: access.nodes.iter().map(client).collect(), failures: AtomicUsize::new(0) }
    }

    pub(super) fn is_for(&self, access: &SiteAccess) -> bool {
        self.access == *access
    }

    /// Makes a request that may be repeated.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        request: impl Fn(&Client) -> Result<T, ClientError> + Send + Sync + 'static,
    ) -> Result<T, ApiError> {
        let request = Arc::new(request);
        let mut why = "its address is unknown".to_owned();
        for _ in &self.nodes {
            let node = Arc::clone(&self.nodes[self.failures.load(Relaxed) % self.nodes.len()]);
            let (request, (answer, answered)) = (Arc::clone(&request), tokio::sync::oneshot::channel());
            // Not a thread of the runtime: a node that stops would wait for it.
            let thread = std::thread::Builder::new().spawn(move || drop(answer.send(request(&node))));
            thread
                .map_err(|error| ApiError::unavailable(format!("cannot start a request to the other site: {error}")))?;
            let error = match answered.await.map_err(|error| ApiError::unavailable(error.to_string()))? {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            self.failures.fetch_add(1, Relaxed);
            why = error.to_string();
            if error.status().is_some_and(|status| status < 500) {
                break;
            }
        }
        Err(conflict(format!("the other site: {why}")))
    }

    pub(super) async fn view(&self) -> Result<StandbyView, ApiError> {
        self.call(|node| node.get(STANDBY, &[])).await
    }

    /// Asks in the binary format.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        path: &'static str,
        question: &(impl Serialize + Sync),
    ) -> Result<T, ApiError> {
        let question = encode(question)?;
        decode(&self.call(move |node| node.post_bytes(path, &question)).await?)
    }
}

pub(super) fn encode(value: &impl Serialize) -> Result<Vec<u8>, ApiError> {
    postcard::to_stdvec(&(FORMAT, value)).map_err(|error| ApiError::unavailable(error.to_string()))
}

pub(super) fn decode<T: DeserializeOwned>(octets: &[u8]) -> Result<T, ApiError> {
    let decoded = octets.strip_prefix(&[FORMAT]).and_then(|rest| postcard::from_bytes(rest).ok());
    decoded.ok_or_else(|| {
        ApiError::bad_request("cannot decode the other site's response: run the same version at both sites")
    })
}
