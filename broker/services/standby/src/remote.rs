//! Requests to the other site, at whichever of its nodes answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use warren_http_client::model::{SiteAccess, StandbyView};
use warren_http_client::{Client, ClientError, Target};

use crate::error::StandbyError;

/// The routes of the HTTP API that one site calls at the other.
pub mod paths {
    /// The site's role and lag.
    pub const STANDBY: &str = "/api/standby";
    /// Makes a standby active.
    pub const TAKE_OVER: &str = "/api/standby/take-over";
    /// Stops or resumes serving clients.
    pub const STEP_DOWN: &str = "/api/standby/step-down";
    /// The messages that a standby lacks.
    pub const CHANGES: &str = "/api/standby/changes";
    /// The definitions, if the standby's differ.
    pub const DEFINITIONS: &str = "/api/standby/definitions";
}

/// The default timeout of a request to the other site.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The version of the binary format between sites: the first byte, before postcard's encoding.
const FORMAT: u8 = 1;

pub(crate) struct Remote {
    access: SiteAccess,
    nodes: Vec<Arc<Client>>,
    /// The number of failures, which selects the next node.
    failures: AtomicUsize,
}

impl Remote {
    pub(crate) fn new(access: &SiteAccess) -> Self {
        Self::with_timeout(access, REQUEST_TIMEOUT)
    }

    /// Creates a client with this timeout for each request.
    pub(crate) fn with_timeout(access: &SiteAccess, timeout: Duration) -> Self {
        let client = |node: &String| {
            let SiteAccess { username, password, authorities, .. } = access.clone();
            Arc::new(Client::with_timeout(Target { node: node.clone(), authorities, username, password }, timeout))
        };
        Self { access: access.clone(), nodes: access.nodes.iter().map(client).collect(), failures: AtomicUsize::new(0) }
    }

    pub(crate) fn is_for(&self, access: &SiteAccess) -> bool {
        self.access == *access
    }

    /// Sends an idempotent request to one node after another.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        request: impl Fn(&Client) -> Result<T, ClientError> + Send + Sync + 'static,
    ) -> Result<T, StandbyError> {
        let request = Arc::new(request);
        let mut failure = StandbyError::NoAddress;
        for _ in &self.nodes {
            let node = Arc::clone(&self.nodes[self.failures.load(Relaxed) % self.nodes.len()]);
            let request = Arc::clone(&request);
            let (answer, response) = tokio::sync::oneshot::channel();
            // Not a thread of the runtime: a node that stops would wait for it.
            let thread = warren_tasks::spawn_thread("standby", move || drop(answer.send(request(&node))));
            thread.map_err(StandbyError::Thread)?;
            let error = match response.await? {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            self.failures.fetch_add(1, Relaxed);
            let is_final = error.status().is_some_and(|status| status < 500);
            failure = StandbyError::Remote(error);
            if is_final {
                break;
            }
        }
        Err(failure)
    }

    pub(crate) async fn view(&self) -> Result<StandbyView, StandbyError> {
        self.call(|node| node.get(paths::STANDBY, &[])).await
    }

    /// Sends a request in the binary format.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        path: &'static str,
        request: &(impl Serialize + Sync),
    ) -> Result<T, StandbyError> {
        let request = encode(request)?;
        decode(&self.call(move |node| node.post_bytes(path, &request)).await?)
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, StandbyError> {
    Ok(postcard::to_stdvec(&(FORMAT, value))?)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StandbyError> {
    let decoded = bytes.strip_prefix(&[FORMAT]).and_then(|rest| postcard::from_bytes(rest).ok());
    decoded.ok_or(StandbyError::Decode)
}

/// Decodes a request with two extensions. Earlier releases omit one or both, and ignore them as trailing bytes.
pub(crate) fn decode_extended<T, E, F>(bytes: &[u8]) -> Result<(T, E, F), StandbyError>
where
    T: DeserializeOwned,
    E: DeserializeOwned + Default,
    F: DeserializeOwned + Default,
{
    fn extension<E: DeserializeOwned + Default>(rest: &[u8]) -> Option<(E, &[u8])> {
        if rest.is_empty() { Some((E::default(), rest)) } else { postcard::take_from_bytes(rest).ok() }
    }
    let parts = || {
        let (request, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()?;
        let (first, rest) = extension(rest)?;
        Some((request, first, extension(rest)?.0))
    };
    parts().ok_or(StandbyError::Decode)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_is_compatible_in_both_directions() {
        let newest = encode(&("request", 7_u8, 8_u8)).unwrap();
        assert_eq!(decode::<String>(&newest).unwrap(), "request");
        assert_eq!(decode::<(String, u8)>(&newest).unwrap().1, 7);
        let requests = [encode(&"request").unwrap(), encode(&("request", 7_u8)).unwrap(), newest];
        let extensions =
            requests.map(|bytes| decode_extended::<String, u8, u8>(&bytes).map(|it| (it.1, it.2)).unwrap());
        assert_eq!(extensions, [(0, 0), (7, 0), (7, 8)]);
    }
}
