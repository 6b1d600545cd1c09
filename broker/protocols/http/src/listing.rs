//! Lists as in RabbitMQ's API: sorted, paged, filtered by name, and reduced to the requested
//! columns.

use std::cmp::Ordering;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use warren_catalog::Pattern;
use warren_definitions::fields::{Field, Kind, optional};

use crate::error::{ApiError, ApiResult};
use crate::request::Query;

/// Query parameters of every list.
pub(crate) const LIST: &[Field] = &[
    optional("columns", Kind::Text, "comma-separated fields to return; dots select nested fields"),
    optional("sort", Kind::Text, "the field to sort by"),
    optional("sort_reverse", Kind::Flag, "sort in descending order"),
];

/// Query parameters of lists with pages.
pub(crate) const PAGES: &[Field] = &[
    optional("columns", Kind::Text, "comma-separated fields to return; dots select nested fields"),
    optional("sort", Kind::Text, "the field to sort by"),
    optional("sort_reverse", Kind::Flag, "sort in descending order"),
    optional("page", Kind::Number, "the page number, from 1; default: no pagination"),
    optional("page_size", Kind::Number, "rows per page, up to 500; default: 100"),
    optional("name", Kind::Text, "with page: a substring of the name"),
    optional("use_regex", Kind::Flag, "with page: treat name as a regular expression"),
];

/// The largest page size.
const MAX_PAGE_SIZE: u64 = 500;
const DEFAULT_PAGE_SIZE: u64 = 100;

/// How a request wants its list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    columns: Vec<Vec<String>>,
    /// The field to sort by.
    pub(crate) sort: Option<String>,
    /// Whether the order is reversed.
    pub(crate) reverse: bool,
    /// The requested page; `None` for the whole list.
    pub(crate) page: Option<Page>,
}

/// A request for one page of a list.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    number: u64,
    size: u64,
    name: Option<Pattern>,
}

/// One node's part of a list whose rows are spread over all nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The number of its rows.
    total: usize,
    /// The number of those that match the page's filter.
    filtered: usize,
    /// Those that can be on the page, in order, each after the value that it is sorted by.
    rows: Vec<(Value, Value)>,
}

impl Part {
    /// Its rows without their order.
    pub(crate) fn rows(self) -> impl Iterator<Item = Value> {
        self.rows.into_iter().map(|(_, row)| row)
    }
}

/// Which rows of a sorted list are on a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    /// The first row.
    pub(crate) from: usize,
    /// The row after the last.
    pub(crate) to: usize,
}

impl<S: Sync> FromRequestParts<S> for Listing {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> ApiResult<Self> {
        Self::of(&Query::parse(parts.uri.query()))
    }
}

impl Listing {
    pub(crate) fn of(query: &Query) -> ApiResult<Self> {
        let columns = query.text("columns").unwrap_or_default();
        let path = |column: &str| column.trim().split('.').map(str::to_owned).collect();
        Ok(Self {
            columns: columns.split(',').filter(|column| !column.trim().is_empty()).map(path).collect(),
            sort: query.text("sort").map(str::to_owned),
            reverse: query.flag("sort_reverse"),
            page: Page::of(query)?,
        })
    }

    /// Writes the query that asks another node for its part of the same list.
    pub(crate) fn write_query(&self, query: &mut form_urlencoded::Serializer<'_, String>) {
        let columns: Vec<String> = self.columns.iter().map(|path| path.join(".")).collect();
        query.append_pair("columns", &columns.join(","));
        query.append_pair("sort", self.sort.as_deref().unwrap_or_default());
        query.append_pair("sort_reverse", if self.reverse { "true" } else { "false" });
        if let Some(Page { number, size, name }) = &self.page {
            query.append_pair("page", &number.to_string()).append_pair("page_size", &size.to_string());
            if let Some(name) = name {
                query.append_pair("name", name.source()).append_pair("use_regex", "true");
            }
        }
    }

    /// Filters, sorts and pages these rows.
    pub(crate) fn answer(&self, rows: Vec<Value>) -> ApiResult {
        self.merge([self.part(rows)])
    }

    /// The part of the list for a node with these rows.
    pub(crate) fn part(&self, mut rows: Vec<Value>) -> Part {
        let total = rows.len();
        if let Some(page) = &self.page {
            rows.retain(|row| page.has(row));
        }
        let path: Vec<&str> = self.sort.iter().flat_map(|sort| sort.split('.')).collect();
        let key = |row: &Value| if path.is_empty() { Value::Null } else { at(row, &path).cloned().unwrap_or_default() };
        let mut rows: Vec<(Value, Value)> = rows.into_iter().map(|row| (key(&row), row)).collect();
        rows.sort_by(|a, b| compare(&a.0, &b.0));
        if self.reverse {
            rows.reverse();
        }
        let filtered = rows.len();
        rows.truncate(self.page.as_ref().map_or(filtered, Page::end));
        Part { total, filtered, rows: rows.into_iter().map(|(key, row)| (key, self.cut(row))).collect() }
    }

    /// The list of which several nodes have a part each.
    pub(crate) fn merge(&self, parts: impl IntoIterator<Item = Part>) -> ApiResult {
        let mut whole = Part::default();
        for part in parts {
            whole.total += part.total;
            whole.filtered += part.filtered;
            whole.rows.extend(part.rows);
        }
        let order = |a: &Value, b: &Value| if self.reverse { compare(b, a) } else { compare(a, b) };
        whole.rows.sort_by(|a, b| order(&a.0, &b.0));
        let mut rows = whole.rows.into_iter().map(|(_, row)| row);
        let Some(page) = &self.page else { return Ok(self.whole(rows)) };
        let Extent { from, to } = page.extent(whole.filtered)?;
        let rows = rows.by_ref().take(to).skip(from).collect();
        Ok(self.paged(page, whole.total, whole.filtered, rows))
    }

    /// The response with the whole list.
    pub(crate) fn whole(&self, rows: impl IntoIterator<Item = Value>) -> Response {
        // Row by row, because a long list takes less memory as text than as values.
        let mut text = b"[".to_vec();
        for (nth, row) in rows.into_iter().enumerate() {
            if nth > 0 {
                text.push(b',');
            }
            self.write(&mut text, row);
        }
        text.push(b']');
        document(text)
    }

    /// Appends one row to a text.
    pub(crate) fn write(&self, text: &mut Vec<u8>, row: Value) {
        // Writing JSON to memory does not fail.
        let _ = serde_json::to_writer(text, &self.cut(row));
    }

    /// The response with one page. `filtered` is the number of rows that match the filter, `total`
    /// that of all rows.
    pub(crate) fn paged(&self, page: &Page, total: usize, filtered: usize, rows: Vec<Value>) -> Response {
        let pages = (filtered as u64).div_ceil(page.size);
        let items: Vec<Value> = rows.into_iter().map(|row| self.cut(row)).collect();
        let answer = json!({
            "filtered_count": filtered, "item_count": items.len(), "items": items, "page": page.number,
            "page_count": pages, "page_size": page.size, "total_count": total,
        });
        document(answer.to_string().into_bytes())
    }

    /// The response with one object, reduced to the requested columns.
    pub(crate) fn one(&self, row: Value) -> Response {
        document(self.cut(row).to_string().into_bytes())
    }

    fn cut(&self, row: Value) -> Value {
        if self.columns.is_empty() {
            return row;
        }
        let mut kept = Map::new();
        for path in &self.columns {
            let path: Vec<&str> = path.iter().map(String::as_str).collect();
            if let Some(value) = at(&row, &path) {
                put(&mut kept, &path, value.clone());
            }
        }
        Value::Object(kept)
    }
}

impl Page {
    fn of(query: &Query) -> ApiResult<Option<Self>> {
        let invalid = || ApiError::bad_request("Pagination parameters are invalid");
        let Some(number) = query.number("page").map_err(|()| invalid())? else { return Ok(None) };
        let size = query.number("page_size").map_err(|()| invalid())?;
        if number == 0 || size.is_some_and(|size| size == 0 || size > MAX_PAGE_SIZE) {
            let size = size.map_or_else(|| "undefined".to_owned(), |size| size.to_string());
            let reason = format!("Invalid pagination parameters: page number {number}, page size {size}");
            return Err(ApiError::new(StatusCode::BAD_REQUEST, "invalid_pagination_parameters", reason));
        }
        let pattern = query.text("name").map(|name| match query.flag("use_regex") {
            true => format!("(?i){name}"),
            false => format!("(?i){}", Pattern::escape(name)),
        });
        pattern.as_deref().map(Pattern::check).transpose().map_err(|_| invalid())?;
        Ok(Some(Self { number, size: size.unwrap_or(DEFAULT_PAGE_SIZE), name: pattern.map(Pattern::new) }))
    }

    /// Whether the page's filter matches this row. Consumers are found by their tag and their queue.
    fn has(&self, row: &Value) -> bool {
        let names = [&row["name"], &row["consumer_tag"], &row["queue"]["name"]];
        self.name.is_none() || names.into_iter().filter_map(Value::as_str).any(|name| self.is_for(name))
    }

    /// The number of rows up to the end of this page.
    fn end(&self) -> usize {
        usize::try_from(self.number.saturating_mul(self.size)).unwrap_or(usize::MAX)
    }

    /// Whether the page's filter matches this name.
    pub(crate) fn is_for(&self, name: &str) -> bool {
        self.name.as_ref().is_none_or(|looked_for| looked_for.is_match(name))
    }

    /// The rows on this page, if the list has `rows` rows.
    pub(crate) fn extent(&self, rows: usize) -> ApiResult<Extent> {
        let from = (self.number - 1).saturating_mul(self.size);
        if self.number > 1 && from >= rows as u64 {
            let reason = format!("Page out of range, page: {} page size: {}, len: {rows}", self.number, self.size);
            return Err(ApiError::new(StatusCode::BAD_REQUEST, "page_out_of_range", reason));
        }
        let from = usize::try_from(from).unwrap_or(rows);
        Ok(Extent { from, to: rows.min(from.saturating_add(self.size as usize)) })
    }
}

/// A response with a JSON text.
pub(crate) fn document(text: impl Into<axum::body::Bytes>) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], text.into()).into_response()
}

fn at<'a>(row: &'a Value, path: &[&str]) -> Option<&'a Value> {
    path.iter().try_fold(row, |value, key| value.get(key))
}

fn put(into: &mut Map<String, Value>, path: &[&str], value: Value) {
    let Some((first, rest)) = path.split_first() else { return };
    if rest.is_empty() {
        into.insert((*first).to_owned(), value);
    } else if let Value::Object(inner) = into.entry(*first).or_insert_with(|| json!({})) {
        put(inner, rest, value);
    }
}

/// Sorts missing values first, then numbers, flags and texts.
fn compare(a: &Value, b: &Value) -> Ordering {
    match (a, b) {
        (Value::String(a), Value::String(b)) => a.cmp(b),
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()).unwrap_or(Ordering::Equal),
        (a, b) => rank(a).cmp(&rank(b)),
    }
}

fn rank(value: &Value) -> u8 {
    match value {
        Value::Null => 0,
        Value::Number(_) => 1,
        Value::Bool(_) => 2,
        Value::String(_) => 3,
        Value::Array(_) => 4,
        Value::Object(_) => 5,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn listing(query: &str) -> ApiResult<Listing> {
        Listing::of(&Query::parse(Some(query)))
    }

    async fn answer(query: &str) -> Value {
        let rows = ["b", "a", "Q1", "q10"].into_iter().zip(1..);
        let rows = rows.map(|(name, n)| json!({"name": name, "stats": {"n": n, "m": 0}})).collect();
        let answer = listing(query).unwrap().answer(rows).unwrap();
        let text = axum::body::to_bytes(answer.into_body(), 1 << 16).await.unwrap();
        serde_json::from_slice(&text).unwrap()
    }

    #[tokio::test]
    async fn lists_are_sorted_cut_and_paged() {
        let sorted = answer("sort=stats.n&sort_reverse=true&columns=name,stats.n").await;
        assert_eq!(sorted[0], json!({"name": "q10", "stats": {"n": 4}}));
        let page = answer("page=1&page_size=1&name=q1&columns=name").await;
        assert_eq!(
            (&page["filtered_count"], &page["total_count"], &page["page_count"]),
            (&2.into(), &4.into(), &2.into())
        );
        assert_eq!(page["items"], json!([{"name": "Q1"}]));
        assert_eq!(answer("page=1&name=%5Eq&use_regex=true").await["filtered_count"], 2);
        assert_eq!(answer("page=1&name=%5E(%3F%3DQ)%5B%5Cw-.%5D&use_regex=true").await["filtered_count"], 2);
    }

    /// However rows are spread over the nodes, the pages are the same.
    #[tokio::test]
    async fn a_page_is_made_of_what_each_node_contributes() {
        let rows =
            |names: std::ops::Range<u32>| names.map(|n| json!({"name": format!("c{n:02}"), "n": n % 7})).collect();
        for query in
            ["sort=name&page=2&page_size=3", "sort=n&sort_reverse=true&page=3&page_size=4&name=c1&columns=name"]
        {
            let list = listing(query).unwrap();
            let text = async |parts: Vec<Part>| {
                let text = axum::body::to_bytes(list.merge(parts).unwrap().into_body(), 1 << 16).await.unwrap();
                serde_json::from_slice::<Value>(&text).unwrap()
            };
            let parts: Vec<Part> = [0..9, 9..10, 10..30].map(|names| list.part(rows(names))).into();
            assert!(parts.iter().all(|part| part.rows.len() <= 12));
            let spread = text(parts).await;
            let together = text(vec![list.part(rows(0..30))]).await;
            assert_eq!(
                (&spread["total_count"], &spread["item_count"]),
                (&30.into(), &together["item_count"]),
                "{query}"
            );
            assert_eq!(spread["filtered_count"], together["filtered_count"]);
            assert!(query.starts_with("sort=n&") || spread["items"] == together["items"], "{spread} {together}");
        }
    }

    #[tokio::test]
    async fn consumers_are_found_by_their_queue_or_their_tag() {
        let row = |tag: &str, queue: &str| json!({"consumer_tag": tag, "queue": {"name": queue, "vhost": "/"}});
        let rows = vec![row("a", "orders"), row("orders-1", "x"), row("b", "mail")];
        let part = listing("page=1&name=order").unwrap().part(rows);
        assert_eq!((part.total, part.filtered), (3, 2));
    }

    #[tokio::test]
    async fn pages_that_there_cannot_be_are_refused() {
        for query in
            ["page=0", "page=1&page_size=0", "page=1&page_size=501", "page=x", "page=1&name=%5B&use_regex=true"]
        {
            assert!(listing(query).is_err(), "{query}");
        }
        assert!(listing("page=2").unwrap().answer(Vec::new()).is_err());
        assert!(listing("page=1").unwrap().answer(Vec::new()).is_ok());
    }
}
