//! The list of all operations of the API. It yields the router, the responses to `OPTIONS` and to
//! wrong methods, and the OpenAPI document, so that these always agree.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::handler::Handler;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use serde_json::{Map, Value, json};
use warren_definitions::fields::{Field, Kind};
use warren_service::BoxFuture;

use crate::auth::access;
use crate::auth::access::{Rule, Scope};
use crate::error::ApiError;
use crate::state::Api;

/// How long a change waits for the node's lease. It then proceeds, because operators also act on nodes that are cut off.
const LEASE_WAIT: Duration = Duration::from_secs(2);

/// One operation of the API.
#[derive(Clone, Copy, Debug)]
struct Operation {
    method: &'static str,
    path: &'static str,
    rule: Rule,
    summary: &'static str,
    query: &'static [&'static [Field]],
    body: &'static [Field],
    /// The media type of the body.
    media: &'static str,
}

/// A handler without its type. Axum would otherwise compile its routing layers again for each of them.
type ErasedHandler = Arc<dyn Fn(Request, Api) -> BoxFuture<'static, Response> + Send + Sync>;

fn erased<H: Handler<T, Api>, T: 'static>(handler: H) -> ErasedHandler {
    Arc::new(move |request, api| Box::pin(handler.clone().call(request, api)))
}

/// All operations, with their routes.
pub(crate) struct Operations {
    router: Router<Api>,
    all: Vec<Operation>,
}

/// A builder: `query`, `body` and `form` describe the operation that was added last.
impl Operations {
    pub(crate) fn new() -> Self {
        Self { router: Router::new(), all: Vec::new() }
    }

    fn on(
        mut self,
        (filter, method): (MethodFilter, &'static str),
        path: &'static str,
        rule: Rule,
        summary: &'static str,
        handler: ErasedHandler,
    ) -> Self {
        self.router = self.router.route(path, on(filter, move |State(api), request| handler(request, api)));
        self.all.push(Operation { method, path, rule, summary, query: &[], body: &[], media: "application/json" });
        self
    }

    pub(crate) fn get<H: Handler<T, Api>, T: 'static>(
        self,
        path: &'static str,
        rule: Rule,
        summary: &'static str,
        handler: H,
    ) -> Self {
        self.on((MethodFilter::GET, "get"), path, rule, summary, erased(handler))
    }

    pub(crate) fn put<H: Handler<T, Api>, T: 'static>(
        self,
        path: &'static str,
        rule: Rule,
        summary: &'static str,
        handler: H,
    ) -> Self {
        self.on((MethodFilter::PUT, "put"), path, rule, summary, erased(handler))
    }

    pub(crate) fn post<H: Handler<T, Api>, T: 'static>(
        self,
        path: &'static str,
        rule: Rule,
        summary: &'static str,
        handler: H,
    ) -> Self {
        self.on((MethodFilter::POST, "post"), path, rule, summary, erased(handler))
    }

    pub(crate) fn delete<H: Handler<T, Api>, T: 'static>(
        self,
        path: &'static str,
        rule: Rule,
        summary: &'static str,
        handler: H,
    ) -> Self {
        self.on((MethodFilter::DELETE, "delete"), path, rule, summary, erased(handler))
    }

    fn last(mut self, change: impl FnOnce(&mut Operation)) -> Self {
        self.all.last_mut().map(change);
        self
    }

    /// Declares the operation's query parameters.
    pub(crate) fn query(self, query: &'static [&'static [Field]]) -> Self {
        self.last(|operation| operation.query = query)
    }

    /// Declares the fields of the operation's body.
    pub(crate) fn body(self, body: &'static [Field]) -> Self {
        self.last(|operation| operation.body = body)
    }

    /// Declares the fields of the operation's body, which is a form.
    pub(crate) fn form(self, form: &'static [Field]) -> Self {
        self.last(|operation| {
            operation.body = form;
            operation.media = "application/x-www-form-urlencoded";
        })
    }

    /// Returns the router, in which every handler is behind its rule, the methods of each path, the OpenAPI document, and a page that
    /// describes the API.
    pub(crate) fn done(self, api: &Api) -> (Router<Api>, Arc<Allowed>, Value, String) {
        let mut allowed = Allowed::default();
        for operation in &self.all {
            allowed.0.entry(operation.path).or_default().push(operation.method);
        }
        let document = document(&self.all);
        let page = page(&self.all);
        let rules: Arc<Rules> = Arc::new(self.all.iter().map(|it| ((it.path, it.method), it.rule)).collect());
        let api = api.clone();
        let guard = from_fn(move |request, next| guarded(api.clone(), Arc::clone(&rules), request, next));
        (self.router.route_layer(guard), Arc::new(allowed), document, page)
    }
}

/// The rule of each path and method.
type Rules = BTreeMap<(&'static str, &'static str), Rule>;

/// Passes a request to its handler through its rule. A request without a rule never reaches one.
async fn guarded(api: Api, rules: Arc<Rules>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().map(|path| path.as_str().to_owned()).unwrap_or_default();
    let method = match *request.method() {
        Method::GET | Method::HEAD => "get",
        Method::PUT => "put",
        Method::POST => "post",
        Method::DELETE => "delete",
        _ => "",
    };
    if method != "get" {
        // Handlers skip a change that this node's catalog already has, so the catalog should be current.
        let _ = tokio::time::timeout(LEASE_WAIT, api.cluster.next_lease()).await;
    }
    match rules.get(&(route.as_str(), method)).copied() {
        Some(rule) => access::guard(api, &route, rule, request, next).await,
        None => StatusCode::METHOD_NOT_ALLOWED.into_response(),
    }
}

/// The tag that a route requires, for its description.
fn tag_of(rule: Rule) -> &'static str {
    rule.tag.and_then(|tag| tag.granted_by().first()).unwrap_or(&"none")
}

/// The same for its scope.
const fn scope_of(rule: Rule) -> &'static str {
    match rule.scope {
        Scope::Cluster => "cluster",
        Scope::Vhosts(_) | Scope::NewInVhost => "vhost",
        Scope::Metrics => "metrics",
        Scope::Peers | Scope::PeerMetrics => "nodes",
    }
}

/// The methods of each path.
#[derive(Debug, Default)]
pub(crate) struct Allowed(BTreeMap<&'static str, Vec<&'static str>>);

impl Allowed {
    /// The methods of a path for the header `Allow`, in RabbitMQ's order.
    fn list(&self, path: &str) -> Option<String> {
        let methods = self.0.get(path)?;
        let order = ["get", "post", "put", "delete"];
        let known = order.into_iter().filter(|method| methods.contains(method));
        let mut names: Vec<String> = known.map(str::to_ascii_uppercase).collect();
        if methods.contains(&"get") {
            names.insert(0, "HEAD".to_owned());
        }
        names.push("OPTIONS".to_owned());
        Some(names.join(", "))
    }

    /// Answers `OPTIONS`, which needs no login, and adds the header `Allow` to successful responses
    /// and to refusals of a method.
    pub(crate) async fn advertise(allowed: Arc<Self>, request: Request, next: Next) -> Response {
        let path = request.extensions().get::<MatchedPath>().map(|path| path.as_str().to_owned());
        let list = path.and_then(|path| allowed.list(&path)).and_then(|list| HeaderValue::from_str(&list).ok());
        let mut response = match (&list, request.method()) {
            (Some(_), &Method::OPTIONS) => StatusCode::OK.into_response(),
            _ => next.run(request).await,
        };
        if response.status() == StatusCode::METHOD_NOT_ALLOWED {
            let reason =
                format!("expected one of {}", list.iter().filter_map(|list| list.to_str().ok()).collect::<String>());
            response = ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed", reason).into_response();
        }
        let is_about_methods =
            response.status() == StatusCode::METHOD_NOT_ALLOWED || response.status() == StatusCode::OK;
        if let Some(list) = list.filter(|_| is_about_methods) {
            response.headers_mut().insert(header::ALLOW, list);
        }
        response
    }
}

/// The error for paths without a route.
pub(crate) async fn nowhere(uri: axum::http::Uri) -> ApiError {
    ApiError::missing(format!("no route for {}", uri.path()))
}

/// The page that describes the API in a browser.
fn page(all: &[Operation]) -> String {
    let rows = all.iter().map(|Operation { method, path, rule, summary, .. }| {
        let method = method.to_ascii_uppercase();
        let tag = tag_of(*rule);
        let scope = scope_of(*rule);
        format!("<tr><td>{method}<td><code>{path}</code><td>{tag}<td>{scope}<td>{summary}\n")
    });
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<title>Warren's HTTP API</title>\n\
         <h1>Warren's HTTP API</h1>\n<p>For programs: <a href=\"openapi.json\">openapi.json</a>\n\
         <table>\n<tr><th>Method<th>Path<th>Required tag<th>Scope<th>Description\n{}</table>\n</html>\n",
        rows.collect::<String>()
    )
}

// The OpenAPI document.

fn document(all: &[Operation]) -> Value {
    let mut paths = Map::new();
    for operation in all {
        let path = paths.entry(operation.path).or_insert_with(|| json!({}));
        path[operation.method] = described(operation);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Warren",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "RabbitMQ's management API, with Warren's extensions.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "security": [{"basic": []}],
        "components": {
            "securitySchemes": {"basic": {"type": "http", "scheme": "basic"}},
            "schemas": {"Error": {
                "type": "object",
                "required": ["error", "reason"],
                "properties": {
                    "error": {"type": "string", "description": "a machine-readable error code"},
                    "reason": {"type": "string", "description": "a human-readable explanation"},
                },
            }},
            "responses": {"Error": {
                "description": "The request failed",
                "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}},
            }},
        },
    })
}

fn described(operation: &Operation) -> Value {
    let parts = operation.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let in_path = parts.map(
        |name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string", "minLength": 1}}),
    );
    let fields = operation.query.iter().flat_map(|fields| fields.iter());
    let in_query = fields.map(|field| {
        json!({
            "name": field.name, "in": "query", "required": field.required, "description": field.description,
            "schema": schema(field.kind),
        })
    });
    let parameters: Vec<Value> = in_path.chain(in_query).collect();
    let mut described = json!({
        "summary": operation.summary,
        "x-required-tag": tag_of(operation.rule),
        "x-scope": scope_of(operation.rule),
        "operationId": format!("{}{}", operation.method, operation.path.replace(['/', '{', '}', '-'], "_")),
        "parameters": parameters,
        "responses": {
            "2XX": {"description": "Success"},
            "4XX": {"$ref": "#/components/responses/Error"},
            "503": {"description": "The cluster is unavailable, or a health check failed"},
        },
    });
    if !operation.body.is_empty() {
        let named = |field: &Field| {
            let mut schema = schema(field.kind);
            schema["description"] = field.description.into();
            (field.name.to_owned(), schema)
        };
        let properties: Map<String, Value> = operation.body.iter().map(named).collect();
        let required: Vec<&str> =
            operation.body.iter().filter(|field| field.required).map(|field| field.name).collect();
        let schema = json!({"type": "object", "properties": properties, "required": required});
        described["requestBody"] = json!({"content": {operation.media: {"schema": schema}}});
    }
    described
}

fn schema(kind: Kind) -> Value {
    match kind {
        Kind::Text => json!({"type": "string"}),
        Kind::Number => json!({"type": "integer"}),
        Kind::Flag => json!({"type": "boolean"}),
        Kind::Object => json!({"type": "object"}),
        Kind::List => json!({"type": "array", "items": {"type": "string"}}),
        Kind::Texts => json!({"type": ["array", "string"], "items": {"type": "string"}}),
        Kind::Any => json!({}),
    }
}

#[cfg(test)]
mod tests {
    use warren_broker::authorization::{Action, Tag};

    use super::*;

    #[test]
    fn rules_fit_their_paths() {
        for Operation { method, path, rule, .. } in crate::routes::table().all {
            let is_administrators = rule.tag == Some(Tag::Administrator);
            assert_eq!(
                matches!(rule.scope, Scope::Peers | Scope::PeerMetrics),
                path.starts_with(crate::peers::PREFIX),
                "{method} {path}"
            );
            if access::vhost_parameter(path).is_some() {
                assert!(rule.scope != Scope::Cluster || is_administrators, "{method} {path} ignores its vhost");
            } else {
                assert_ne!(rule.scope, Scope::NewInVhost, "{method} {path} names no vhost");
            }
            if method != "get" {
                assert_ne!(rule.scope, Scope::Vhosts(Action::Observe), "monitoring must not widen {method} {path}");
            }
        }
    }
}
