//! Parses management requests. The subject is the method, `to` is the path, and the body is a map.

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use warren_amqp10::{Items, Value};
use warren_broker::catalog::arguments::from_wire;
use warren_catalog::{Arguments, Bind, DeclareExchange, DestinationName, ExchangeKind, Refusal};
use warren_client_layer::channel::Declare;
use warren_client_layer::context::Context;

use super::response::Response;

#[derive(Clone, Debug)]
pub(super) enum Request {
    GetQueue(String),
    DeclareQueue(Declare),
    PurgeQueue(String),
    DeleteQueue(String),
    DeclareExchange(DeclareExchange),
    DeleteExchange(String),
    Bind(Bind),
    /// The binding without its arguments, and their hash.
    Unbind(Bind, String),
    /// The bindings that differ from this one only in their arguments.
    ListBindings(Bind),
    RenewToken(Bytes),
}

fn bad(text: impl ToString) -> Response {
    Response::error(400, text)
}

impl Request {
    /// The error is the response to an invalid request.
    pub(super) fn parse(ctx: &Context, method: &str, uri: &str, body: Value<'_>) -> Result<Self, Response> {
        let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
        Ok(match (method, &path.split('/').collect::<Vec<_>>()[..], body) {
            ("GET", ["", "queues", queue], _) => Self::GetQueue(name(&decode(queue)?)?),
            ("PUT", ["", "queues", queue], Value::Map(body)) => {
                Self::DeclareQueue(declare_queue(&decode(queue)?, Body(body))?)
            }
            ("DELETE", ["", "queues", queue, "messages"], _) => Self::PurgeQueue(name(&decode(queue)?)?),
            ("DELETE", ["", "queues", queue], _) => Self::DeleteQueue(name(&decode(queue)?)?),
            ("PUT", ["", "exchanges", exchange], Value::Map(body)) => {
                Self::DeclareExchange(declare_exchange(ctx, exchange_name(exchange)?, Body(body))?)
            }
            ("DELETE", ["", "exchanges", exchange], _) => Self::DeleteExchange(exchange_name(exchange)?),
            ("POST", ["", "bindings"], Value::Map(body)) => Self::Bind(bind(ctx, Body(body))?),
            ("DELETE", ["", "bindings", segment], _) => {
                let parameters = segment.split(';').filter_map(|parameter| parameter.split_once('='));
                let parameters = parameters.map(|(key, value)| Ok((key.to_owned(), decode(value)?)));
                let parameters = parameters.collect::<Result<Vec<_>, _>>()?;
                let hash = parameters.iter().find(|(key, _)| key == "args").map(|(_, hash)| hash.clone());
                Self::Unbind(located(ctx, &parameters)?, hash.unwrap_or_default())
            }
            ("GET", ["", "bindings"], _) => Self::ListBindings(located(
                ctx,
                &form_urlencoded::parse(query.as_bytes()).into_owned().collect::<Vec<_>>(),
            )?),
            ("PUT", ["", "auth", "tokens"], Value::Binary(token)) => Self::RenewToken(Bytes::copy_from_slice(token)),
            _ => return Err(bad(format_args!("unsupported request {method} {uri}"))),
        })
    }
}

fn decode(segment: &str) -> Result<String, Response> {
    percent_decode_str(segment)
        .decode_utf8()
        .map(String::from)
        .map_err(|_| bad(format_args!("'{segment}' is not UTF-8")))
}

/// Checks that AMQP 0-9-1 clients can use a name too.
fn name(name: &str) -> Result<String, Response> {
    if name.contains(['\r', '\n']) {
        return Err(bad(format_args!("Bad name '{name}': line feed and carriage return characters not allowed")));
    }
    short(name)
}

fn short(text: &str) -> Result<String, Response> {
    if text.len() > usize::from(u8::MAX) {
        Err(bad("a name or key is longer than 255 bytes"))
    } else {
        Ok(text.to_owned())
    }
}

fn exchange_name(segment: &str) -> Result<String, Response> {
    if segment.is_empty() { Err(Response::error(403, Refusal::DefaultExchange)) } else { name(&decode(segment)?) }
}

/// The map in a request.
#[derive(Clone, Copy)]
struct Body<'a>(Items<'a>);

impl<'a> Body<'a> {
    /// Checks that it has no other keys than `arguments` and these.
    fn allow(self, keys: &[&str]) -> Result<(), Response> {
        let mut own = self.0.pairs().map(|(key, _)| key.as_str().unwrap_or_default());
        let unknown = own.find(|key| *key != "arguments" && !keys.contains(key));
        unknown.map_or(Ok(()), |key| Err(bad(format_args!("unknown field '{key}'"))))
    }

    fn flag(self, key: &str, default: bool) -> Result<bool, Response> {
        match self.0.get(key) {
            None => Ok(default),
            Some(Value::Bool(flag)) => Ok(flag),
            Some(_) => Err(bad(format_args!("field '{key}' must be a boolean"))),
        }
    }

    fn text(self, key: &str) -> Result<Option<&'a str>, Response> {
        let invalid = || bad(format_args!("field '{key}' must be a string"));
        self.0.get(key).map(|value| value.as_str().ok_or_else(invalid)).transpose()
    }

    fn arguments(self) -> Result<Arguments, Response> {
        let table = match self.0.get("arguments") {
            None => return Ok(Arguments::new()),
            Some(Value::Map(arguments)) => warren_convert::amqp10::table(arguments.fields()),
            Some(_) => None,
        };
        table.map(|table| from_wire(&table)).ok_or_else(|| bad("field 'arguments' has an unsupported type"))
    }
}

fn declare_queue(queue: &str, body: Body<'_>) -> Result<Declare, Response> {
    body.allow(&["durable", "exclusive", "auto_delete"])?;
    if queue.is_empty() {
        return Err(bad("declare queue with empty name not allowed"));
    }
    Ok(Declare {
        name: name(queue)?,
        passive: false,
        durable: body.flag("durable", true)?,
        exclusive: body.flag("exclusive", false)?,
        auto_delete: body.flag("auto_delete", false)?,
        arguments: body.arguments()?,
    })
}

fn declare_exchange(ctx: &Context, name: String, body: Body<'_>) -> Result<DeclareExchange, Response> {
    body.allow(&["type", "durable", "auto_delete", "internal"])?;
    let kind = body.text("type")?.unwrap_or("direct");
    Ok(DeclareExchange {
        vhost: ctx.info().vhost.clone(),
        name,
        kind: ExchangeKind::parse(kind).ok_or_else(|| bad(Refusal::UnknownExchangeType(kind.to_owned())))?,
        durable: body.flag("durable", true)?,
        auto_delete: body.flag("auto_delete", false)?,
        internal: body.flag("internal", false)?,
        arguments: body.arguments()?,
        owner: ctx.owner(),
        live: ctx.broker().live(),
    })
}

fn bind(ctx: &Context, body: Body<'_>) -> Result<Bind, Response> {
    let keys = ["source", "destination_queue", "destination_exchange", "binding_key"];
    body.allow(&keys)?;
    let [source, queue, exchange, key] = keys.map(|key| body.text(key));
    Ok(Bind { arguments: body.arguments()?, ..binding(ctx, [source?, queue?, exchange?, key?])? })
}

/// The binding that the parameters of a path or a query name.
fn located(ctx: &Context, parameters: &[(String, String)]) -> Result<Bind, Response> {
    let get = |wanted| parameters.iter().find(|(key, _)| key == wanted).map(|(_, value)| value.as_str());
    binding(ctx, ["src", "dstq", "dste", "key"].map(get))
}

fn binding(ctx: &Context, [source, queue, exchange, key]: [Option<&str>; 4]) -> Result<Bind, Response> {
    let (source, destination) = match (source, queue, exchange) {
        (Some(source), Some(queue), None) => (source, DestinationName::Queue(name(queue)?)),
        (Some(source), None, Some(exchange)) => (source, DestinationName::Exchange(name(exchange)?)),
        _ => return Err(bad("a binding needs a source and one destination")),
    };
    Ok(Bind {
        vhost: ctx.info().vhost.clone(),
        exchange: name(source)?,
        destination,
        routing_key: short(key.unwrap_or_default())?,
        arguments: Arguments::new(),
        owner: ctx.owner(),
    })
}
