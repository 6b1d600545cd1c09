//! Retries, parking and shutdown of consumers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use tokio::sync::Notify;
use warren_client::{Backoff, Failure, Message};

use crate::support::{Received, broker};

const SHORT_BACKOFF: Backoff = Backoff { first: Duration::from_millis(1), longest: Duration::from_millis(10) };

#[tokio::test]
async fn failed_messages_are_parked() {
    let (_cluster, broker) = broker(&["consuming.failed", "consuming.failed.parked"]).await;
    let running =
        broker.consumer("consuming.failed").attempts(3, SHORT_BACKOFF).run(async |message| match &message.body[..] {
            b"wrong" => Err(Failure::never("it is wrong")),
            b"panic" => panic!("on purpose"),
            _ => Err(Failure::Later("it is too early".to_owned())),
        });
    for body in ["wrong", "panic", "early"] {
        // Parked messages do not expire.
        let message = Message::to_queue("consuming.failed").body(body).expires_after(Duration::from_secs(30));
        broker.send(message).await.unwrap();
    }
    let mut parked = Received::from(&broker, "consuming.failed.parked");
    for (body, reason) in
        [("wrong", "it is wrong"), ("panic", "the handler has panicked"), ("early", "it is too early")]
    {
        let parked = parked.next().await;
        assert_eq!((&parked.body[..], parked.header("x-failure").unwrap()), (body.as_bytes(), &reason.into()));
    }
    running.stop().await;
}

#[tokio::test]
async fn an_outage_does_not_use_up_attempts() {
    let (_cluster, broker) = broker(&["consuming.outage"]).await;
    let calls = Arc::new(AtomicU32::new(0));
    let done = Arc::new(Notify::new());
    let running = {
        let calls = Arc::clone(&calls);
        let done = Arc::clone(&done);
        broker.consumer("consuming.outage").attempts(1, SHORT_BACKOFF).run(move |_| {
            let is_back = calls.fetch_add(1, SeqCst) == 9;
            if is_back {
                done.notify_one();
            }
            async move { if is_back { Ok(()) } else { Err(Failure::Unavailable("no database".to_owned())) } }
        })
    };
    broker.send(Message::to_queue("consuming.outage")).await.unwrap();
    tokio::time::timeout(Duration::from_secs(60), done.notified()).await.unwrap();
    running.stop().await;
    assert_eq!(calls.load(SeqCst), 10);
}

#[tokio::test]
async fn stopping_waits_for_handlers() {
    let (_cluster, broker) = broker(&["consuming.stopped"]).await;
    let begun = Arc::new(Notify::new());
    let finished = Arc::new(AtomicU32::new(0));
    let running = {
        let begun = Arc::clone(&begun);
        let finished = Arc::clone(&finished);
        broker.consumer("consuming.stopped").run(move |_| {
            let begun = Arc::clone(&begun);
            let finished = Arc::clone(&finished);
            async move {
                begun.notify_one();
                // Work that takes longer than stopping does.
                tokio::time::sleep(Duration::from_millis(300)).await;
                finished.fetch_add(1, SeqCst);
                Ok(())
            }
        })
    };
    let messages = ["first", "second"].map(|body| Message::to_queue("consuming.stopped").body(body));
    assert!(broker.send_all(messages).await.iter().all(Result::is_ok));
    tokio::time::timeout(Duration::from_secs(60), begun.notified()).await.unwrap();
    running.stop().await;
    assert_eq!(finished.load(SeqCst), 1);
    // The first message is acknowledged, the second is back.
    assert_eq!(&Received::from(&broker, "consuming.stopped").next().await.body[..], b"second");
}
