//! The query parameters that select samples for charts.

use warren_definitions::fields::{Field, Kind, optional};
use warren_metrics::history::Span;

use crate::error::{ApiError, ApiResult};
use crate::request::Query;

/// Query parameters of responses that can include samples.
pub(crate) const AGES: &[Field] = &[
    optional("lengths_age", Kind::Number, "with lengths_incr: the period of queue length samples, in seconds"),
    optional("lengths_incr", Kind::Number, "the sampling interval in seconds"),
    optional("msg_rates_age", Kind::Number, "with msg_rates_incr: the period of message rate samples, in seconds"),
    optional("msg_rates_incr", Kind::Number, "the sampling interval in seconds"),
];

/// Reads `{name}_age` and `{name}_incr`; `None` if the request lacks one of them.
pub(crate) fn parse(query: &Query, name: &str) -> ApiResult<Option<Span>> {
    let number = |part: &str| {
        let key = format!("{name}_{part}");
        query.number(&key).map_err(|()| ApiError::bad_request(format!("{key} is not a number")))
    };
    let (Some(age), Some(incr)) = (number("age")?, number("incr")?) else { return Ok(None) };
    if incr == 0 || age / incr > 1_000 {
        return Err(ApiError::bad_request(format!("Invalid range parameters: age {age}, incr {incr}")));
    }
    Ok(Some(Span { age, incr }))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_impossible_span_is_refused() {
        let of = |query| parse(&Query::parse(Some(query)), "lengths");
        assert_eq!(of("lengths_age=60").unwrap(), None);
        assert_eq!(of("lengths_age=60&lengths_incr=5").unwrap(), Some(Span { age: 60, incr: 5 }));
        assert!(of("lengths_age=60&lengths_incr=0").is_err() && of("lengths_age=x&lengths_incr=5").is_err());
    }
}
