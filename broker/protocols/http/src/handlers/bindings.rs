//! Bindings, and the properties keys by which RabbitMQ's API tells several bindings between the
//! same source and destination apart.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::IntoResponse;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use warren_broker::operations::Operations;
use warren_broker::ports::Broker;
use warren_broker::transfer::history;
use warren_catalog::{Arguments, Bind, Binding, Destination, DestinationName, State};
use warren_definitions::arguments::to_json;
use warren_definitions::fields::{Body, Field, Kind, optional};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::exchanges::name_of;
use crate::handlers::ids;
use crate::handlers::queues::change::arguments_of;
use crate::listing::Listing;
use crate::state::Api;

/// Fields of the body that creates a binding.
pub(crate) const BIND: &[Field] =
    &[optional("routing_key", Kind::Text, "the binding key"), optional("arguments", Kind::Object, "such as x-match")];

/// One binding as it is shown.
#[derive(Clone, Debug)]
struct Row<'a> {
    vhost: &'a str,
    source: &'a str,
    destination: &'a str,
    is_queue: bool,
    routing_key: &'a str,
    arguments: &'a Arguments,
}

impl Row<'_> {
    fn json(&self) -> Value {
        json!({
            "source": self.source, "vhost": self.vhost, "destination": self.destination,
            "destination_type": if self.is_queue { "queue" } else { "exchange" },
            "routing_key": self.routing_key, "arguments": to_json(self.arguments),
            "properties_key": properties_key(self.routing_key, self.arguments),
        })
    }
}

/// The properties key of a binding: its routing key, encoded as in a form, or `~` if it has neither
/// a routing key nor arguments. If it has arguments, `~` and a hash of them follow. RabbitMQ's hash
/// is another one, but no tool computes it.
fn properties_key(routing_key: &str, arguments: &Arguments) -> String {
    let key: String = form_urlencoded::byte_serialize(routing_key.as_bytes()).collect::<String>().replace('*', "%2A");
    if arguments.is_empty() {
        return if key.is_empty() { "~".to_owned() } else { key };
    }
    let text = to_json(arguments).to_string();
    let hash = ids::hash(text.bytes());
    format!("{key}~{}", URL_SAFE_NO_PAD.encode(hash.to_be_bytes()))
}

/// All bindings of a vhost, beginning with those of the default exchange.
fn of_vhost<'a>(catalog: &'a State, vhost: &'a str, none: &'a Arguments) -> Vec<Row<'a>> {
    let Ok(known) = catalog.vhost(vhost) else { return Vec::new() };
    let by_name = |name: &'a String| default_row(vhost, name, none);
    let mut rows: Vec<Row<'a>> = known.queues.keys().map(by_name).collect();
    rows.extend(catalog.bindings(vhost).filter_map(|(source, binding)| row(catalog, vhost, source, binding)));
    rows
}

/// Every queue is bound to the default exchange by its name.
fn default_row<'a>(vhost: &'a str, queue: &'a str, none: &'a Arguments) -> Row<'a> {
    Row { vhost, source: "", destination: queue, is_queue: true, routing_key: queue, arguments: none }
}

fn row<'a>(catalog: &'a State, vhost: &'a str, source: &'a str, binding: &'a Binding) -> Option<Row<'a>> {
    let (destination, is_queue) = match &binding.destination {
        Destination::Queue(queue) => (catalog.queue(*queue)?.name.as_str(), true),
        Destination::Exchange(name) => (name.as_str(), false),
    };
    Some(Row { vhost, source, destination, is_queue, routing_key: &binding.routing_key, arguments: &binding.arguments })
}

pub(crate) async fn list(user: User, api: Api, list: Listing) -> ApiResult {
    let none = Arguments::new();
    let rows = {
        let catalog = api.cluster.catalog();
        let vhosts = catalog.vhosts().map(|(name, _)| name).filter(|name| user.sees(&catalog, name));
        vhosts.flat_map(|vhost| of_vhost(&catalog, vhost, &none)).map(|row| row.json()).collect()
    };
    list.answer(rows)
}

/// The bindings of a vhost that match `wanted`.
fn some(api: &Api, vhost: &str, wanted: impl Fn(&Row<'_>) -> bool) -> Vec<Value> {
    let catalog = api.cluster.catalog();
    let none = Arguments::new();
    of_vhost(&catalog, vhost, &none).iter().filter(|row| wanted(row)).map(Row::json).collect()
}

pub(crate) async fn list_of_vhost(api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    list.answer(some(&api, &vhost, |_| true))
}

pub(crate) async fn of_queue(api: Api, Path((vhost, queue)): Path<(String, String)>, list: Listing) -> ApiResult {
    let mut rows = some(&api, &vhost, |row| row.is_queue && row.destination == queue);
    if rows.is_empty() {
        // As in RabbitMQ, which shows this binding even if the queue does not exist.
        rows.push(default_row(&vhost, &queue, &Arguments::new()).json());
    }
    list.answer(rows)
}

pub(crate) async fn out_of(api: Api, Path((vhost, path)): Path<(String, String)>, list: Listing) -> ApiResult {
    let name = name_of(&path);
    list.answer(some(&api, &vhost, |row| row.source == name))
}

pub(crate) async fn into(api: Api, Path((vhost, path)): Path<(String, String)>, list: Listing) -> ApiResult {
    let name = name_of(&path);
    list.answer(some(&api, &vhost, |row| !row.is_queue && row.destination == name))
}

/// Path parameters: vhost, source, `q` or `e`, destination.
type Between = (String, String, String, String);

/// Whether the destination is a queue (`q`) or an exchange (`e`).
fn is_queue(letter: &str) -> ApiResult<bool> {
    match letter {
        "q" => Ok(true),
        "e" => Ok(false),
        other => Err(ApiError::bad_request(format!("the destination type must be q or e, found {other}"))),
    }
}

pub(crate) async fn between(
    api: Api,
    Path((vhost, source, letter, destination)): Path<Between>,
    list: Listing,
) -> ApiResult {
    let source = name_of(&source);
    let is_queue = is_queue(&letter)?;
    let meant = |row: &Row<'_>| (row.source, row.is_queue, row.destination) == (source, is_queue, destination.as_str());
    list.answer(some(&api, &vhost, meant))
}

/// A binding between these two, yet without a routing key and arguments.
fn bind(api: &Api, vhost: &str, source: &str, is_queue: bool, destination: &str) -> Bind {
    let name = destination.to_owned();
    Bind {
        vhost: vhost.to_owned(),
        exchange: name_of(source).to_owned(),
        destination: if is_queue { DestinationName::Queue(name) } else { DestinationName::Exchange(name) },
        routing_key: String::new(),
        arguments: Arguments::new(),
        owner: User::owner(api),
    }
}

pub(crate) async fn make(
    user: User,
    api: Api,
    Path((vhost, source, letter, destination)): Path<Between>,
    bytes: Bytes,
) -> ApiResult {
    let body = Body::read(&bytes, BIND)?;
    let is_queue = is_queue(&letter)?;
    let bind = Bind {
        routing_key: body.text_or_empty("routing_key").to_owned(),
        arguments: arguments_of(&body)?,
        ..bind(&api, &vhost, &source, is_queue, &destination)
    };
    let key = properties_key(&bind.routing_key, &bind.arguments);
    declare(&api, &user, bind).await?;
    // Encoded twice, as in RabbitMQ, because tools decode the last part once.
    let encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    let place = format!("{}/{}", encode(&destination), encode(&key).replace("%7E", "~"));
    let mut answer = StatusCode::CREATED.into_response();
    if let Ok(place) = HeaderValue::from_str(&place) {
        answer.headers_mut().insert(header::LOCATION, place);
    }
    Ok(answer)
}

/// Creates a binding as the user.
pub(crate) async fn declare(api: &Api, user: &User, bind: Bind) -> ApiResult<()> {
    let access = user.access(&bind.vhost);
    let check =
        || Operations { catalog: &api.cluster.catalog(), access: &access, owner: bind.owner }.bind(bind.clone());
    let change = user.resolve(check).await?;
    if let Some(command) = change {
        let broker: Arc<dyn Broker> = api.cluster.clone();
        history::propose(&broker, &user.name, command).await?;
    } else if let Some(outage) = api.cluster.outage() {
        // The binding may have been removed without this node's knowledge.
        return Err(ApiError::unavailable(outage));
    }
    Ok(())
}

/// Path parameters: vhost, source, `q` or `e`, destination, properties key.
type One = (String, String, String, String, String);

/// Finds a binding by its properties key. Returns it as it is shown, and as operations take it.
fn find(api: &Api, (vhost, source, letter, destination, key): &One) -> ApiResult<(Value, Bind)> {
    let source = name_of(source);
    let is_queue = is_queue(letter)?;
    let catalog = api.cluster.catalog();
    let none = Arguments::new();
    let mut rows = of_vhost(&catalog, vhost, &none);
    rows.retain(|row| (row.source, row.is_queue, row.destination) == (source, is_queue, destination.as_str()));
    // Some tools send the key as they received it, others decode it first.
    let decoded: String = form_urlencoded::parse(key.as_bytes()).map(|(key, _)| key).collect();
    let is = |row: &&Row<'_>| properties_key(row.routing_key, row.arguments) == *key;
    let is_decoded =
        |row: &&Row<'_>| row.arguments.is_empty() && [key, &decoded].contains(&&row.routing_key.to_owned());
    let row = rows.iter().find(is).or_else(|| rows.iter().find(is_decoded));
    let row = row.ok_or_else(|| ApiError::missing(format!("no such binding: '{key}'")))?;
    let routing_key = row.routing_key.to_owned();
    let arguments = row.arguments.clone();
    Ok((row.json(), Bind { routing_key, arguments, ..bind(api, vhost, source, is_queue, destination) }))
}

pub(crate) async fn one(api: Api, Path(path): Path<One>, list: Listing) -> ApiResult {
    Ok(list.one(find(&api, &path)?.0))
}

pub(crate) async fn delete(user: User, api: Api, Path(path): Path<One>) -> ApiResult<StatusCode> {
    let bind = find(&api, &path)?.1;
    let access = user.access(&bind.vhost);
    let check =
        || Operations { catalog: &api.cluster.catalog(), access: &access, owner: bind.owner }.unbind(bind.clone());
    let change = user.resolve(check).await?;
    if let Some(command) = change {
        api.cluster.propose(&user.name, command).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use warren_definitions::arguments::from_json;

    #[test]
    fn keys_of_bindings_are_as_in_rabbitmq() {
        let none = Arguments::new();
        for (key, expected) in [
            ("", "~"),
            ("k", "k"),
            ("a/b c", "a%2Fb+c"),
            ("~", "%7E"),
            ("é.#*", "%C3%A9.%23%2A"),
            ("a.b-c_d:e+f%g@h", "a.b-c_d%3Ae%2Bf%25g%40h"),
        ] {
            assert_eq!(properties_key(key, &none), expected);
        }
        let some = from_json(json!({"x-match": "all", "n": 1}).as_object().unwrap()).unwrap();
        let key = properties_key("k", &some);
        assert!(key.starts_with("k~") && !key[2..].contains(['/', '~']) && key != properties_key("k", &none), "{key}");
    }
}
