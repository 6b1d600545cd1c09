//! The sessions and links of an AMQP 1.0 connection, with RabbitMQ's fields.

use axum::extract::Path;
use serde_json::{Value, json};
use warren_broker::catalog::arguments::from_wire;
use warren_client_layer::report::{LinkReport, SessionReport};
use warren_definitions::arguments::to_json;

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::clients::{Kind, Of, all, named};
use crate::listing::Listing;
use crate::state::Api;

pub(crate) async fn of_connection(user: User, api: Api, Path(name): Path<String>, list: Listing) -> ApiResult {
    let sessions = all(&api, &user, Kind::Sessions, Of::Connection(name.clone())).await;
    if sessions.is_empty()
        && !named(&api, &user, name).await?["protocol"].as_str().is_some_and(|it| it.ends_with("AMQP 1-0"))
    {
        return Err(ApiError::bad_request("connection does not use AMQP 1.0"));
    }
    list.answer(sessions)
}

pub(super) fn row(session: &SessionReport) -> Value {
    let links = |is_incoming| session.links.iter().filter(move |link| link.is_incoming == is_incoming);
    json!({
        "channel_number": session.channel_number, "handle_max": session.handle_max,
        "next_incoming_id": session.next_incoming_id, "incoming_window": session.incoming_window,
        "next_outgoing_id": session.next_outgoing_id, "remote_incoming_window": session.remote_incoming_window,
        "remote_outgoing_window": session.remote_outgoing_window, "outgoing_unsettled_deliveries": session.unsettled,
        "incoming_links": Vec::from_iter(links(true).map(incoming)),
        "outgoing_links": Vec::from_iter(links(false).map(outgoing)),
    })
}

fn incoming(link: &LinkReport) -> Value {
    let mode = link.is_settled.map_or("mixed", |is_settled| if is_settled { "settled" } else { "unsettled" });
    json!({
        "handle": link.handle, "link_name": link.name, "snd_settle_mode": mode, "target_address": link.address,
        "max_message_size": link.max_message_size, "delivery_count": link.delivery_count, "credit": link.credit,
        "unconfirmed_messages": link.unconfirmed,
    })
}

fn outgoing(link: &LinkReport) -> Value {
    json!({
        "handle": link.handle, "link_name": link.name, "source_address": link.address, "queue_name": link.queue,
        "send_settled": link.is_settled == Some(true),
        "max_message_size": link.max_message_size.map_or(Value::from("unlimited"), Value::from),
        "filter": Vec::from_iter(link.filters.iter().map(|filter| to_json(&from_wire(filter)))),
        "delivery_count": link.delivery_count, "credit": link.credit,
    })
}
