//! Plans an end from its URIs and its address.
//!
//! Permissions, placement and the detection of loops need the queue or exchange of an address in this cluster, so these
//! addresses must have RabbitMQ's format v2. Any other address of a remote broker counts as the name of a queue.

use warren_amqp::uri::{Uri, percent_decode};
use warren_amqp10_client::uri;

use crate::error::PlanError;
use crate::json::{OneOrMany, uris_with};
use crate::plan::{From, QueuePlan, TargetPlan, To};

fn resolve(address: &str) -> Option<To> {
    let parts: Vec<String> = address.split('/').map(percent_decode).collect::<Option<_>>()?;
    let exchange = |name: &String, key: &str| To::Exchange { name: Some(name.clone()), key: Some(key.to_owned()) };
    match (address.split('/').take(2).collect::<Vec<_>>().as_slice(), parts.get(2..)?) {
        (["", "queues"], [name]) => Some(To::Queue(QueuePlan::existing(name))),
        (["", "exchanges"], [name]) => Some(exchange(name, "")),
        (["", "exchanges"], [name, key]) => Some(exchange(name, key)),
        _ => None,
    }
}

pub(crate) fn source(uris: &OneOrMany, address: &str) -> Result<(Vec<Uri>, From), PlanError> {
    let uris = uris_with("src-uri", uris, uri::read)?;
    let queue = match resolve(address) {
        Some(To::Queue(queue)) => queue,
        _ if uris.iter().any(Uri::is_local) => {
            return Err(PlanError::Expected("src-address", "/queues/NAME in this cluster"));
        }
        _ => QueuePlan::existing(address),
    };
    Ok((uris, From::Queue(queue)))
}

pub(crate) fn target(uris: &OneOrMany, address: &str) -> Result<TargetPlan, PlanError> {
    let uris = uris_with("dest-uri", uris, uri::read)?;
    let to = match resolve(address) {
        Some(to) => to,
        None if uris.iter().any(Uri::is_local) => {
            return Err(PlanError::Expected("dest-address", "/queues/NAME or /exchanges/NAME/KEY in this cluster"));
        }
        None => To::Queue(QueuePlan::existing(address)),
    };
    Ok(TargetPlan { uris, to, address: Some(address.to_owned()) })
}
