//! Groups, the relay's lease and the health of an outbox.

use std::time::Duration;

use warren_client::outbox::{Health, Outbox, Status, Store};
use warren_client::{Broker, Message, SendError, Sqlite, Topology};

use crate::outbox::{database, save};
use crate::support::{Received, broker, eventually};

#[tokio::test]
async fn a_stuck_message_blocks_only_its_group() {
    let (_cluster, broker) = broker(&["groups.orders"]).await;
    let (_directory, database) = database().await;
    let open = async || Outbox::open(broker.clone(), database.clone(), "groups").await.unwrap();
    let outboxes = [open().await, open().await];
    let message = |queue: &str, group: &str, id: &str| Message::to_queue(queue).group(group).id(id);
    save(&database, &outboxes[0], message("groups.late", "b", "stuck")).await;
    // SQLite gives this row's number to the next one, which the fast path must leave alone.
    let mut transaction = database.pool().begin().await.unwrap();
    outboxes[0].save(&mut transaction, &Message::to_queue("groups.orders")).await.unwrap();
    transaction.rollback().await.unwrap();
    // They fill more than one page of the relay's sweep.
    for number in 0..250 {
        save(&database, &outboxes[number % 2], message("groups.orders", "b", &number.to_string())).await;
    }
    let blocked = async || Some(outboxes[1].health().await.unwrap()).filter(|health| health.blocked_groups == 1);
    let problem = eventually("a blocked group", blocked).await.problem(Health::MAX_AGE).unwrap();
    assert!(problem.starts_with("unroutable: 1; blocked groups: 1; the oldest message has waited"), "{problem}");

    let mut received = Received::from(&broker, "groups.orders");
    for group in ["a", "c"] {
        save(&database, &outboxes[1], message("groups.orders", group, group)).await;
        while let delivery = received.next().await
            && delivery.message_id() != group
        {
            assert_eq!(delivery.message_id(), "a", "only a duplicate may come first");
        }
    }
    broker.declare(&Topology::new().queue("groups.late")).await.unwrap();
    outboxes[0].redrive(Status::Unroutable).await.unwrap();
    let mut next = 0;
    while next < 250 {
        let Ok(number) = received.next().await.message_id().parse::<u32>() else { continue };
        assert!(number <= next, "{number} has overtaken {next}");
        next = next.max(number + 1);
    }
}

#[tokio::test]
async fn outboxes_with_one_name_in_two_databases_both_have_a_relay() {
    let broker = Broker::recording();
    let mut running = Vec::new();
    for id in ["east", "west"] {
        let (directory, database) = database().await;
        let outbox = Outbox::open(broker.clone(), database.clone(), "shop").await.unwrap();
        save(&database, &outbox, Message::to_queue("orders").group("only the relay sends it").id(id)).await;
        running.push((directory, outbox));
    }
    eventually("both messages", async || (broker.recorded().len() >= 2).then_some(())).await;
}

#[tokio::test]
async fn a_batch_is_limited_in_bytes() {
    let (_directory, database): (_, Sqlite) = database().await;
    let outbox = Outbox::open(Broker::recording(), database.clone(), "large").await.unwrap();
    outbox.clone().stop().await;
    for _ in 0..3 {
        save(&database, &outbox, Message::to_queue("orders").body(vec![0; 3 << 20])).await;
    }
    assert_eq!(database.due("large", i64::MAX, 200).await.unwrap().len(), 2);
    assert!(outbox.health().await.unwrap().problem(Duration::ZERO).unwrap().ends_with("no attempt has ended yet"));
}

#[tokio::test]
async fn unsupported_messages_fail_permanently() {
    let (_cluster, broker) = broker(&["groups.never"]).await;
    let message = || Message::to_queue("groups.never");
    assert!(Broker::recording().send(message().header("context", "h".repeat(150_000))).await.is_err());
    for message in [message().header("context", "h".repeat(150_000)), message().delayed_by(Duration::from_secs(60))] {
        let sent = broker.send(message).await;
        assert!(matches!(sent, Err(SendError::NotAllowed(_))), "{sent:?}");
    }
}

#[tokio::test]
async fn many_messages_for_a_missing_exchange_cost_few_connections() {
    let (_cluster, broker) = broker(&["groups.beside"]).await;
    let refused = (0..500).map(|number| Message::to("groups.missing", number.to_string()));
    let mut sent = broker.send_all(refused.chain([Message::to_queue("groups.beside")])).await;
    sent.pop().unwrap().unwrap();
    assert!(sent.iter().all(|sent| matches!(sent, Err(SendError::NotAllowed(_)))));
    assert!(broker.stats().connections < 50, "{:?}", broker.stats());
}
