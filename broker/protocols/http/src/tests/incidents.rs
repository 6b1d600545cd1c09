//! Incidents, and damaged replicas.

use warren_broker::monitoring::incidents::IncidentKind;
use warren_broker::ports::Broker;
use warren_types::{Damage, Index};

use super::*;

#[tokio::test]
async fn an_incident_is_listed_and_counted_until_an_administrator_acknowledges_it() {
    let served = Served::new().await;
    served.cluster.incidents().report(IncidentKind::SuspectedLoss, served.queue("orders"), "5 entries are missing");
    served.cluster.incidents().resolve_names(|_| Some(("/".to_owned(), "orders".to_owned())));
    let listed = served.get("watcher", "/api/incidents").await.unwrap()["incidents"][0].clone();
    let expected = json!({"node": "here", "kind": "suspected-loss", "vhost": "/", "queue": "orders", "count": 1});
    assert_eq!(only(&listed, &expected), expected);
    assert!(served.text("/metrics").await.contains("warren_incidents{kind=\"suspected-loss\"} 1"));

    let acknowledge = |user| {
        let path = format!("/api/incidents/{}", listed["id"].as_str().unwrap());
        served.ask(user, move |client| client.delete::<Value>(&path, &[]))
    };
    assert_eq!(status_of(acknowledge("watcher").await), 401);
    acknowledge("boss").await.unwrap();
    assert_eq!(status_of(acknowledge("boss").await), 404);
    assert!(served.text("/metrics").await.contains("warren_incidents{kind=\"suspected-loss\"} 0"));
}

#[tokio::test]
async fn a_queue_is_degraded_while_a_replica_is_damaged() {
    let served = Served::new().await;
    let queue = served.queue("orders");
    for (damage, count) in [(Some(Damage { entry: Index(3), lost: false, unsynced: false }), 1), (None, 0)] {
        served.cluster.agree(&Command::Damaged { queue, process: fake::process(), damage });
        assert_eq!(served.get("boss", "/api/unwell").await.unwrap()["queues"]["damaged"]["count"], count);
    }
}
