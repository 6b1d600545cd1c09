//! The client against a scripted broker, for the cases that real brokers produce rarely.

use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::net::UnixStream;
use warren_amqp_client::{ConnectOptions, Mechanism, Socket, Transport, Uri, socket};
use warren_amqp10::messaging::{DeliveryState, Source, Target};
use warren_amqp10::transport::{Attach, Begin, Detach, Disposition, Error, Flow, Open, Role, Transfer};
use warren_amqp10::{AMQP_HEADER, Body, FrameReader, FrameWriter, SASL_HEADER, condition, sasl};

use crate::{Outcome, Receiver, Sender, Session, uri};

const TIMEOUT: Duration = Duration::from_secs(60);

struct Broker(UnixStream);

impl Broker {
    /// Opens a session with frames of 512 bytes, and answers the attach that follows.
    async fn start(window: u32, attach: Attach) -> (Self, Session) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let broker = Self(theirs);
        broker.0.writable().await.unwrap();
        broker.write(|out| {
            out.protocol_header(SASL_HEADER);
            out.sasl(&sasl::Mechanisms { mechanisms: ["PLAIN"].into_iter().collect() });
            out.sasl(&sasl::Outcome::default());
            out.protocol_header(AMQP_HEADER);
            out.frame(0, &Open { max_frame_size: Some(512), ..Open::default() });
            out.frame(0, &Begin { incoming_window: window, ..Begin::default() });
            out.frame(0, &attach);
        });
        let options = ConnectOptions { product: "test", name: None, heartbeat: 0, timeout: TIMEOUT };
        let socket = Socket::new(Transport::Local(ours), &Uri::guest("broker:5672"));
        (broker, Session::open(socket, &options).await.unwrap())
    }

    fn write(&self, frames: impl FnOnce(&mut FrameWriter)) {
        let mut out = FrameWriter::default();
        frames(&mut out);
        assert_eq!(self.0.try_write(out.chunk()).unwrap(), out.len());
    }
}

/// Removes the frames that a client has not written yet.
fn sent(session: &mut Session) -> Vec<Body> {
    let mut reader = FrameReader::new(u32::MAX);
    reader.buffer().extend_from_slice(&session.out.copy_to_bytes(session.out.len()));
    std::iter::from_fn(|| reader.next_frame().unwrap()).map(|frame| frame.body).collect()
}

async fn turn(session: &mut Session) {
    socket::turn(session, tokio::time::sleep(TIMEOUT)).await.unwrap();
}

#[tokio::test]
async fn a_sender_respects_the_credit_and_the_window() {
    let (broker, session) =
        Broker::start(2, Attach { target: Some(Target::default().into()), ..Attach::default() }).await;
    let mut sender = Sender::attach(session, "q", false).await.unwrap();
    socket::write_some(sender.connection()).await.unwrap();
    sender.send(&[1; 600], vec![2; 600].into()).unwrap();
    sender.send(b"", Bytes::from_static(b"second")).unwrap();
    let mut payloads = Vec::new();
    // The first message has three frames. The third flow repeats the second, as if it had crossed a transfer.
    for (next_id, window, credit, expected) in [(0, 2, 1, 2), (2, 9, 1, 1), (2, 1, 2, 0), (3, 1, 2, 1)] {
        let next_incoming_id = Some(next_id);
        let link_credit = Some(credit);
        broker.write(|out| {
            out.frame(0, &Flow { next_incoming_id, incoming_window: window, link_credit, ..Flow::default() })
        });
        turn(&mut sender.session).await;
        assert_eq!(sender.next_outcome().unwrap(), None);
        let frames = sent(&mut sender.session);
        assert_eq!((frames.len(), sender.has_credit()), (expected, false));
        payloads.extend(
            frames.into_iter().filter_map(|it| if let Body::Transfer(_, bytes) = it { Some(bytes) } else { None }),
        );
    }
    assert_eq!(payloads.concat(), [&[1; 600][..], &[2; 600], b"second"].concat());

    let disposition =
        |first, state| Disposition { role: Role::Receiver, first, settled: true, state, ..Default::default() };
    broker.write(|out| {
        for (id, state) in [(1, Some(DeliveryState::Accepted)), (0, None), (2, Some(DeliveryState::Accepted))] {
            out.frame(0, &disposition(id, state));
        }
    });
    turn(&mut sender.session).await;
    assert_eq!(sender.next_outcome().unwrap(), Some(Outcome { numbers: 2..=2, state: DeliveryState::Accepted }));
    assert_eq!(sender.next_outcome().unwrap(), Some(Outcome { numbers: 1..=1, state: DeliveryState::Released }));
    assert!(sender.next_outcome().unwrap_err().to_string().contains("not sent"));
}

#[tokio::test]
async fn a_receiver_settles_only_complete_deliveries_and_renews_its_credit() {
    let attach =
        Attach { source: Some(Source::default()), initial_delivery_count: Some(u32::MAX), ..Attach::default() };
    let (broker, session) = Broker::start(0, attach).await;
    let mut receiver = Receiver::attach(session, "q", false).await.unwrap();
    receiver.set_prefetch(4, 5);
    let transfer = |delivery_id, more, aborted| Transfer { delivery_id, more, aborted, ..Transfer::default() };
    broker.write(|out| {
        out.frame_with(0, &transfer(Some(u32::MAX), true, false), b"a");
        out.frame_with(0, &transfer(None, false, false), b"b");
        out.frame_with(0, &transfer(Some(0), false, false), b"c");
        out.frame_with(0, &transfer(Some(1), true, false), b"lost");
        out.frame_with(0, &transfer(None, false, true), b"");
        out.frame_with(0, &transfer(Some(2), false, false), b"d");
    });
    turn(&mut receiver.session).await;
    let messages: Vec<_> = std::iter::from_fn(|| receiver.next_delivery().unwrap()).map(|it| it.message).collect();
    assert_eq!(messages, ["ab", "c", "d"]);
    sent(&mut receiver.session);

    receiver.settle(0..=3, &DeliveryState::Accepted);
    let frames = sent(&mut receiver.session);
    let [Body::Disposition(one), Body::Disposition(other), Body::Flow(flow)] = &frames[..] else {
        panic!("{frames:?}")
    };
    assert_eq!([(one.first, one.last), (other.first, other.last)], [(u32::MAX, Some(0)), (2, Some(2))]);
    assert_eq!((flow.delivery_count, flow.link_credit), (Some(3), Some(2)), "the limit leaves two messages");
}

#[tokio::test]
async fn a_refused_link_reports_its_reason() {
    let (broker, session) = Broker::start(0, Attach::default()).await;
    broker.write(|out| {
        out.frame(0, &Detach { error: Some(Error::new(condition::NOT_FOUND, "no q")), ..Detach::default() })
    });
    let error = Receiver::attach(session, "q", false).await.unwrap_err();
    assert_eq!(error.to_string(), "amqp://guest@broker:5672/: closed by the broker: amqp:not-found: no q");
}

#[test]
fn uris_have_the_parameters_of_rabbitmqs_client() {
    let read = uri::read("amqp://u:p@h?hostname=vhost:a%20b&idle_time_out=1500&sasl=plain").unwrap();
    assert_eq!((read.username.as_str(), read.vhost.as_str(), read.heartbeat), ("u", "a b", Some(2)));
    assert_eq!(uri::read("amqp://h/v@w?sasl=anon").unwrap().username, "");
    assert_eq!(uri::read("amqps://h?sasl=external&certfile=c").unwrap().mechanisms, [Mechanism::External]);
    for invalid in ["amqp://u:p@h?sasl=anon", "amqp://h?sasl=plain", "amqp://h?sasl=external", "amqp://h?hostname=x"] {
        assert!(uri::read(invalid).is_err(), "{invalid}");
    }
}
