//! The record browser of streams.

use std::ops::RangeInclusive;
use std::str::FromStr;

use axum::extract::Path;
use axum::http::Uri;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use warren_client_layer::streams::Streams;
use warren_definitions::fields::{Field, Kind, optional};
use warren_records::{Begin, Partition, Search};
use warren_types::plural;

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::{messages, streams};
use crate::request::Query;
use crate::spooled::SpooledJson;
use crate::state::Api;

/// Query parameters of a search.
pub(crate) const SEARCH: &[Field] = &[
    optional("partition", Kind::Number, "only this partition; default: all, in order"),
    optional("offset", Kind::Number, "the first offset in each partition; a negative one counts from the end"),
    optional("time", Kind::Number, "instead of offset: the lowest timestamp, in milliseconds since 1970"),
    optional("key", Kind::Text, "only records with exactly this key"),
    optional("key_encoding", Kind::Text, "string (default) or base64"),
    optional("count", Kind::Number, "the maximum number of records, up to 500; default: 20"),
    optional("truncate", Kind::Number, "the maximum number of bytes of a key or value, up to 1048576; default: 4096"),
    optional("cursor", Kind::Text, "the field `next` of the previous response, to continue its search"),
];

fn parse<T: FromStr>(query: &Query, name: &str, expected: &str) -> ApiResult<Option<T>> {
    let parsed = query.text(name).map(str::parse).transpose();
    parsed.map_err(|_| ApiError::bad_request(format!("`{name}` must be {expected}")))
}

fn within(query: &Query, name: &str, range: RangeInclusive<usize>, default: usize) -> ApiResult<usize> {
    let expected = format!("a number from {} to {}", range.start(), range.end());
    let number = parse(query, name, &expected)?.unwrap_or(default);
    range
        .contains(&number)
        .then_some(number)
        .ok_or_else(|| ApiError::bad_request(format!("`{name}` must be {expected}")))
}

fn search_of(query: &Query) -> ApiResult<Search> {
    let offset: Option<i64> = parse(query, "offset", "a whole number")?;
    let begin = match (offset, parse(query, "time", "a number of milliseconds since 1970")?) {
        (Some(_), Some(_)) => return Err(ApiError::bad_request("set either `offset` or `time`")),
        (None, Some(time)) => Begin::Time(time),
        (Some(offset @ ..0), None) => Begin::BeforeEnd(offset.unsigned_abs()),
        (offset, None) => Begin::Offset(offset.unwrap_or(0).unsigned_abs()),
    };
    let key = match query.text("key_encoding").unwrap_or("string") {
        "string" => query.raw("key").map(|key| key.as_bytes().to_vec()),
        "base64" => {
            let decoded = query.raw("key").map(|key| STANDARD.decode(key)).transpose();
            decoded.map_err(|error| ApiError::bad_request(format!("`key` is not valid base64: {error}")))?
        }
        _ => return Err(ApiError::bad_request("`key_encoding` must be string or base64")),
    };
    Ok(Search {
        begin,
        key,
        cursor: parse(query, "cursor", "the field `next` of a previous response")?,
        count: within(query, "count", 1..=500, 20)?,
        truncate: within(query, "truncate", 0..=1 << 20, 4096)?,
    })
}

/// The partitions of a topic, or the one with the number `only`.
fn partitions(api: &Api, vhost: &str, name: &str, only: Option<usize>) -> ApiResult<Vec<Partition>> {
    let live = api.cluster.live();
    let catalog = api.cluster.catalog();
    let all = catalog.topic(vhost, name);
    if all.is_empty() {
        return Err(streams::missing(vhost, name));
    }
    if only.is_some_and(|number| number >= all.len()) {
        return Err(ApiError::not_found(format!("'{name}' has {}, numbered from 0", plural(all.len(), "partition"))));
    }
    if let Some(number) = only.filter(|number| all[*number].is_none()) {
        return Err(ApiError::not_found(format!("partition {number} of '{name}' is missing")));
    }
    let wanted =
        catalog.numbered_partitions(vhost, name).filter(|(number, ..)| only.is_none_or(|only| only == *number));
    let partitions = wanted.map(|(number, _, queue)| Partition {
        number,
        stream: queue.name.clone(),
        is_led: queue.assignment.leader.is_some_and(|leader| live.contains(&leader)),
    });
    Ok(partitions.collect())
}

/// `GET /api/streams/{vhost}/{name}/records`.
pub(crate) async fn search(
    user: User,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
    uri: Uri,
) -> ApiResult<SpooledJson> {
    let query = Query::parse(uri.query());
    let search = search_of(&query)?;
    let partitions = partitions(&api, &vhost, &name, parse(&query, "partition", "a number from 0")?)?;
    let access = Streams::for_user(api.clients.clone(), &messages::PROTOCOL, user.access(&vhost));
    let _memory = api.cluster.reserve_page().await;
    SpooledJson::new(&api, &warren_records::search(&access, &partitions, &search).await?)
}
