//! The control socket (`control.socket`). It serves the whole API to the local operator without a login,
//! and the routes below `/control/`, which no other listener has. The control port (`control.listen`) serves the same
//! to callers that have the cluster secret.

mod events;
mod lifecycle;
mod maintenance;
mod port;
mod routes;
mod settings;
mod socket;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use axum::extract::{ConnectInfo, Request};
use axum::http::Method;
use axum::response::IntoResponse;
use axum::{Json, Router};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tower::ServiceExt;
use warren_http_client::model::{NodeStatus, control_paths};
use warren_trust::Trust;

use crate::auth::operator::FromSocket;
use crate::error::ApiError;
use crate::listener::Caller;
use crate::routes::normalize_path;
use crate::server::Server;
pub use lifecycle::OperationRequest;
use routes::Local;
pub use settings::RuntimeSettings;

/// An open control socket. Dropping it removes the socket's file.
pub struct ControlSocket {
    local: Arc<Local>,
    /// Unset while the node reads its data directory.
    router: Arc<OnceLock<Router>>,
    /// Responds to the requests of the socket and of the port.
    service: Router,
    tasks: JoinSet<()>,
    _file: socket::SocketFile,
}

impl ControlSocket {
    /// Starts to listen at `path` for the node with this name and data directory. Until [`ControlSocket::attach`],
    /// the socket only reports that the node is starting, or that it `is_stopped`. `operations` receives the
    /// operator's requests to stop, start, reset or join the node.
    ///
    /// # Errors
    /// If the socket cannot be created, or a running node uses it.
    pub fn open(
        path: &Path,
        node: &str,
        data: &Path,
        is_stopped: bool,
        operations: mpsc::Sender<OperationRequest>,
    ) -> io::Result<Self> {
        let local = Arc::new(Local { node: node.to_owned(), data: std::path::absolute(data)?, operations });
        let (file, listener) = socket::bind(path)?;
        let router = Arc::<OnceLock<Router>>::default();
        let respond = {
            let local = Arc::clone(&local);
            let router = Arc::clone(&router);
            async move |mut request: Request| {
                let caller = Caller::plain(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
                request.extensions_mut().get_or_insert(ConnectInfo(caller));
                request.extensions_mut().insert(FromSocket);
                let reason = || match is_stopped {
                    true => format!("the broker on {} is stopped; start it with `rabbitmqctl start_app`", local.node),
                    false => format!("{} is starting: reading its data directory", local.node),
                };
                let is_post = request.method() == Method::POST;
                match (router.get(), request.uri().path()) {
                    (Some(router), _) => router.clone().oneshot(normalize_path(request)).await.into_response(),
                    (None, control_paths::STATUS) => {
                        let not_serving = Some(reason());
                        Json(NodeStatus { not_serving, is_starting: !is_stopped, is_stopped, ..local.status() })
                            .into_response()
                    }
                    (None, control_paths::STOP) if is_post => lifecycle::stop(&local).await.into_response(),
                    (None, control_paths::LIFECYCLE) if is_post => {
                        lifecycle::operate(&local, request).await.into_response()
                    }
                    (None, _) => ApiError::unavailable(reason()).into_response(),
                }
            }
        };
        let mut tasks = JoinSet::new();
        let service = Router::new().fallback(respond);
        let serving = axum::serve(listener, service.clone());
        tasks.spawn(warren_tasks::supervised("control", async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "the control socket failed");
            }
        }));
        Ok(Self { local, router, service, tasks, _file: file })
    }

    /// Also serves the callers of `listener` that have a secret of `trust`, which follows changes of its file.
    ///
    /// # Errors
    /// If the listener has no address.
    pub fn serve_port(&mut self, listener: TcpListener, trust: Trust) -> io::Result<()> {
        let listener = port::RemoteOperators::new(listener, trust.clone(), &self.local.node)?;
        let serving = axum::serve(listener, self.service.clone().into_make_service_with_connect_info::<Caller>());
        self.tasks.spawn(warren_tasks::supervised("control", trust.follow()));
        self.tasks.spawn(warren_tasks::supervised("control", async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "the control port failed");
            }
        }));
        Ok(())
    }

    /// Serves the API from now on, and ends the maintenance mode of the node's previous run.
    pub fn attach(&mut self, server: &Server, settings: Arc<dyn RuntimeSettings>) {
        let api = server.api();
        self.router.get_or_init(|| routes::router(api.clone(), Arc::clone(&self.local), settings));
        self.tasks.spawn(warren_tasks::inherited(maintenance::end_after_restart(api.clone(), self.local.data.clone())));
    }
}
