//! A link's stream as a gRPC call, for nodes of release 0.1.0, which do not support plain frames.

use std::convert::Infallible;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};
use warren_peer::link::link_client::LinkClient;
use warren_peer::link::link_server::{Link, LinkServer};
use warren_peer::link::{LinkAnswer, Turn};
use warren_trust::dialer;

use super::incoming::Incoming;
use super::outgoing::{DialError, Outbound, Outgoing, hello};
use super::{Inner, LinkConfig, MAX_MESSAGE_BYTES};

/// A server with the settings that links need: flow-control windows that are as large as the window
/// for messages, and pings that detect a silent peer within seconds.
pub(super) fn server(config: &LinkConfig) -> Server {
    let window = u32::try_from(config.window).unwrap_or(u32::MAX / 4);
    Server::builder()
        .initial_stream_window_size(window)
        .initial_connection_window_size(window.saturating_mul(2))
        .http2_adaptive_window(Some(false))
        .max_frame_size(256 << 10)
        .http2_keepalive_interval(Some(config.keep_alive))
        .http2_keepalive_timeout(Some(config.keep_alive_timeout))
}

/// The service that peers dial.
pub(super) fn service(links: Arc<Inner>) -> LinkServer<impl Link> {
    LinkServer::new(Service(links)).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

struct Service(Arc<Inner>);

#[tonic::async_trait]
impl Link for Service {
    type LinkStream = ReceiverStream<Result<LinkAnswer, Status>>;

    async fn link(&self, request: Request<Streaming<Turn>>) -> Result<Response<Self::LinkStream>, Status> {
        let links = self.0.clone();
        let mut turns = request.into_inner();
        let first = timeout(links.config.handshake, turns.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no hello"))??.unwrap_or_default();
        let (mut incoming, welcome) = Incoming::admit(links.clone(), first)?;
        let (answers, answered) = mpsc::channel(2);
        // This cannot fail, because the channel is empty.
        let _ = answers.try_send(Ok(welcome));
        let listening = async move {
            while let Some(turn) = turns.message().await? {
                incoming.take(turn.into(), Vec::new()).await?;
            }
            Ok(())
        };
        warren_tasks::spawn("peer-receiver", async move {
            let ended = tokio::select! {
                ended = listening => ended,
                () = links.stop.cancelled() => Err(Status::unavailable("the node is stopping")),
                // The peer has closed the connection.
                () = answers.closed() => Ok(()),
            };
            if let Err(status) = ended {
                tracing::debug!(%status, "a peer's stream ended");
                let _ = answers.try_send(Err(status));
            }
        });
        Ok(Response::new(ReceiverStream::new(answered)))
    }
}

/// Runs this node's stream to a peer until it ends.
pub(super) async fn run_outgoing(outgoing: &mut Outgoing<'_>) -> Result<Infallible, DialError> {
    let config = &outgoing.links.config;
    let endpoint = Endpoint::from_shared(format!("http://{}", outgoing.address))?
        .connect_timeout(config.handshake)
        .http2_keep_alive_interval(config.keep_alive)
        .keep_alive_timeout(config.keep_alive_timeout)
        .keep_alive_while_idle(true);
    let silent = |_| DialError::Silent(config.handshake);
    let channel =
        timeout(config.handshake, endpoint.connect_with_connector(dialer(&config.trust))).await.map_err(silent)??;
    let mut client = LinkClient::new(channel).max_encoding_message_size(MAX_MESSAGE_BYTES);
    let (waiting, turns) = outgoing.queue();
    let turns = tokio_stream::once(hello(config, outgoing.node)).chain(turns.map(Outbound::into_plain));
    let welcome = async {
        let mut answers = client.link(turns).await?.into_inner();
        let answer = answers.message().await?;
        Ok::<_, Status>((answers, answer))
    };
    let (mut answers, welcome) = timeout(config.handshake, welcome).await.map_err(silent)??;
    let transport = async {
        while answers.message().await?.is_some() {}
        Err(DialError::Ended)
    };
    outgoing.run(welcome.unwrap_or_default(), waiting, transport).await
}
