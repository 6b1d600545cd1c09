//! One of several processes of a shop: places orders, packs orders, or both. Processes in other
//! languages may take part; `client/spring` has one, and a test that kills them at random.
//!
//! `cargo run --example shop --features postgres -- URI[,URI…] postgres://user@host/database place|pack|both`
//!
//! With the `mysql` feature, it also accepts a `mysql://` URL.

use std::time::Duration;

use warren_client::inbox::Inbox;
use warren_client::outbox::Outbox;
use warren_client::{Broker, Message, Topology};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Defines the shop for one database, with that database's parameter syntax.
macro_rules! shop {
    ($name:ident, $store:ty, $parameter:literal) => {
        async fn $name(broker: Broker, url: &str, task: &str) -> Result<(), Error> {
            let store = <$store>::new(sqlx::Pool::connect(url).await?);
            let pool = store.pool().clone();
            // All processes open the outbox, so that any of them can send what another one has left.
            let outbox = Outbox::open(broker.clone(), store.clone(), "shop").await?;

            let inbox = Inbox::open(store, "packing").await?;
            let _packing = (task != "place").then(|| {
                let pool = pool.clone();
                broker.consumer("orders").concurrency(4).run(move |order| {
                    let inbox = inbox.clone();
                    let pool = pool.clone();
                    async move {
                        let id: String = order.json()?;
                        let mut transaction = pool.begin().await?;
                        if inbox.admit(&mut transaction, &order).await? {
                            let pack = concat!("insert into packed (id, packer) values (", $parameter, ", 'rust')");
                            sqlx::query(pack).bind(id).execute(&mut *transaction).await?;
                        }
                        Ok(transaction.commit().await?)
                    }
                })
            });
            println!("open");

            if task == "pack" {
                std::future::pending::<()>().await;
            }
            for number in 0_u64.. {
                let id = format!("rust-{}-{number}", std::process::id());
                let mut transaction = pool.begin().await?;
                let place = concat!("insert into placed (id) values (", $parameter, ")");
                sqlx::query(place).bind(&id).execute(&mut *transaction).await?;
                outbox.save(&mut transaction, &Message::to_queue("orders").json(&id)?).await?;
                // Some customers change their mind, and their orders must not be announced.
                if number % 10 == 9 {
                    transaction.rollback().await?;
                } else if let Err(error) = transaction.commit().await {
                    // The order and its message were either both committed or both rolled back.
                    eprintln!("the outcome of order {id} is unknown: {error}");
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            Ok(())
        }
    };
}

shop!(with_postgres, warren_client::Postgres, "$1");
#[cfg(feature = "mysql")]
shop!(with_mysql, warren_client::MySql, "?");

#[tokio::main]
async fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [uris, database, task] = arguments.as_slice() else {
        return Err("usage: shop URI[,URI…] postgres://user@host/database place|pack|both".into());
    };
    let broker = Broker::to(uris).name("shop").connect().await?;
    broker.declare(&Topology::new().queue("orders")).await?;
    #[cfg(feature = "mysql")]
    if database.starts_with("mysql:") {
        return with_mysql(broker, database, task).await;
    }
    with_postgres(broker, database, task).await
}
