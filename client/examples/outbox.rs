//! Saves an order and its message in one transaction, and handles the message once.
//!
//! `cargo run --example outbox --features sqlite -- amqp://guest:guest@localhost`

use std::time::Duration;

use warren_client::inbox::Inbox;
use warren_client::outbox::Outbox;
use warren_client::{Broker, Message, Sqlite, Topology};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let uri = std::env::args().nth(1).unwrap_or_else(|| "amqp://guest:guest@localhost".to_owned());
    let broker = Broker::connect(uri).await?;
    broker.declare(&Topology::new().queue("orders")).await?;

    let database = Sqlite::open("shop.db").await?;
    let pool = database.pool().clone();
    sqlx::raw_sql("create table if not exists orders (id integer primary key, state text)").execute(&pool).await?;
    let outbox = Outbox::open(broker.clone(), database.clone(), "shop").await?;
    let inbox = Inbox::open(database, "packing").await?;

    let packing = {
        let pool = pool.clone();
        broker.consumer("orders").run(move |order| {
            let inbox = inbox.clone();
            let pool = pool.clone();
            async move {
                let id: i64 = order.json()?;
                let mut transaction = pool.begin().await?;
                if inbox.admit(&mut transaction, &order).await? {
                    sqlx::query("update orders set state = 'packed' where id = $1")
                        .bind(id)
                        .execute(&mut *transaction)
                        .await?;
                }
                Ok(transaction.commit().await?)
            }
        })
    };

    let mut transaction = pool.begin().await?;
    let id: i64 = sqlx::query_scalar("insert into orders (state) values ('new') returning id")
        .fetch_one(&mut *transaction)
        .await?;
    outbox.save(&mut transaction, &Message::to_queue("orders").json(&id)?).await?;
    transaction.commit().await?;

    loop {
        let state: String =
            sqlx::query_scalar("select state from orders where id = $1").bind(id).fetch_one(&pool).await?;
        if state == "packed" {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    println!("order {id} is packed");
    packing.stop().await;
    outbox.stop().await;
    Ok(())
}
