//! The first reliable message.

use std::error::Error;

use warren_client::inbox::Inbox;
use warren_client::outbox::Outbox;
use warren_client::{Broker, Message, Sqlite, Topology};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    // List all nodes: the client fails over to the next one.
    let nodes = [5672, 5673, 5674].map(|port| format!("amqp://guest:guest@localhost:{port}"));
    let broker = Broker::connect(nodes.join(",")).await?;
    broker.declare(&Topology::new().queue("orders").queue("orders.failed")).await?;

    // The message is sent if and only if this transaction commits.
    let database = Sqlite::open("shop.db").await?;
    let pool = database.pool().clone();
    let outbox = Outbox::open(broker.clone(), database.clone(), "shop").await?;
    let mut transaction = pool.begin().await?;
    outbox.save(&mut transaction, &Message::to_queue("orders").json(&"two apples")?).await?;
    transaction.commit().await?;

    // The message may be delivered twice. The inbox detects the duplicate.
    let inbox = Inbox::open(database, "packing").await?;
    let packing = broker.consumer("orders").park_in("orders.failed").run(move |order| {
        let inbox = inbox.clone();
        let pool = pool.clone();
        async move {
            let mut transaction = pool.begin().await?;
            if inbox.admit(&mut transaction, &order).await? {
                println!("packed: {}", order.decode::<String>()?);
            }
            Ok(transaction.commit().await?)
        }
    });

    tokio::signal::ctrl_c().await?;
    packing.stop().await;
    outbox.stop().await;
    broker.close().await;
    Ok(())
}
