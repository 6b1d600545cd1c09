//! Ends connections: deletes their exclusive queues and says goodbye to the client.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{debug, warn};
use warren_amqp::{Frame, Method, OutBuffer, Payload, ShortStr, channel, connection};
use warren_broker::events;
use warren_broker::ports::{Broker, ProposalError};
use warren_catalog::{Command, Owner};

use super::Wire;
use super::context::Agreed;
use super::fault::Fault;

/// The first pause between two attempts to delete exclusive queues. It doubles with each attempt.
const FIRST_RETRY: Duration = Duration::from_millis(200);
/// The longest such pause.
const LAST_RETRY: Duration = Duration::from_secs(5);

/// `connection.close` for a fault.
pub(super) fn close(fault: &Fault) -> connection::Close {
    connection::Close {
        reply_code: fault.code.code(),
        reply_text: ShortStr::truncated(&fault.text),
        class_id: fault.method.class,
        method_id: fault.method.method,
    }
}

/// `channel.close` for a fault.
pub(super) fn close_channel(fault: &Fault) -> channel::Close {
    channel::Close {
        reply_code: fault.code.code(),
        reply_text: ShortStr::truncated(&fault.text),
        class_id: fault.method.class,
        method_id: fault.method.method,
    }
}

/// Deletes a connection's exclusive queues, after its last proposals are answered, because these
/// may still create such a queue. It tries until the cluster agrees or this process ends. In that
/// case the queues are deleted when the node registers again.
pub(super) async fn drop_owned(broker: Arc<dyn Broker>, mut proposals: JoinSet<Agreed>, owner: Owner) {
    while proposals.join_next().await.is_some() {}
    let mut wait = FIRST_RETRY;
    loop {
        match broker.propose(events::BROKER, Command::DropOwned { owner }).await {
            Ok(_) => return,
            Err(ProposalError::Refused(refusal)) => {
                warn!(%refusal, "cannot delete the exclusive queues of a closed connection");
                return;
            }
            Err(ProposalError::Unavailable(why)) => {
                debug!(why, "cannot delete the exclusive queues of a closed connection yet");
                tokio::time::sleep(wait).await;
                wait = (wait * 2).min(LAST_RETRY);
            }
        }
    }
}

/// Writes what is left, and then reads until the client has answered a close, or closed the socket.
/// If a socket is closed with unread input, the client may lose what was just written.
pub(super) async fn say_farewell<R, W>(wire: &mut Wire<R, W>, out: &mut OutBuffer, answers: bool, patience: Duration)
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let farewell = async {
        wire.writer.write_all_buf(out).await?;
        wire.writer.flush().await?;
        if answers {
            await_close_ok(wire, out).await?;
        }
        wire.writer.shutdown().await?;
        while wire.reader.read(&mut [0; 4096]).await? > 0 {}
        std::io::Result::Ok(())
    };
    match timeout(patience, farewell).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%error, "closed by the client"),
        Err(_) => debug!("the client did not close in time"),
    }
}

/// Ignores all frames until the client closes the connection or confirms that it is closed.
async fn await_close_ok<R, W>(wire: &mut Wire<R, W>, out: &mut OutBuffer) -> std::io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    loop {
        match wire.frames.next_frame() {
            Ok(Some(Frame { channel: 0, payload: Payload::Method(Method::ConnectionCloseOk(_)) })) => return Ok(()),
            Ok(Some(Frame { channel: 0, payload: Payload::Method(Method::ConnectionClose(_)) })) => {
                out.arguments(0, &connection::CloseOk);
                wire.writer.write_all_buf(out).await?;
            }
            Ok(Some(_)) => {}
            Ok(None) => {
                if wire.reader.read_buf(wire.frames.buffer()).await? == 0 {
                    return Ok(());
                }
            }
            // The input is corrupt, so nothing after this can be understood.
            Err(_) => return Ok(()),
        }
    }
}
