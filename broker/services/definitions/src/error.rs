//! Errors in single objects and in whole files.

use serde_json::Value;
use warren_broker::ports::ProposalError;
use warren_http_client::model::{NATIVE_POLICY, Remark};
use warren_policy_file::InvalidPolicy;

/// An error in the JSON form of one object.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    /// The text is not a JSON object.
    #[error("invalid JSON: {0}")]
    NotJson(String),
    /// These required fields are absent.
    #[error("{}", .0.iter().map(|name| format!("`{name}` is missing")).collect::<Vec<_>>().join(", "))]
    MissingFields(Vec<&'static str>),
    /// A field has the wrong type.
    #[error("`{field}` is {value}, expected {expected}")]
    WrongType {
        /// The field's name.
        field: &'static str,
        /// The field's value.
        value: Value,
        /// The expected type, in words.
        expected: &'static str,
        /// RabbitMQ's code for this error.
        code: &'static str,
    },
    /// Arguments contain `null`.
    #[error("null_not_allowed")]
    NullArgument,
    /// The cluster cannot store this yet.
    #[error(transparent)]
    Unsupported(#[from] warren_catalog::Refusal),
    /// A limit does not exist.
    #[error("unknown limit '{name}', expected one of {}", .known.join(", "))]
    UnknownLimit {
        /// The requested limit.
        name: String,
        /// The limits that exist.
        known: Vec<&'static str>,
    },
    /// The value of the named limit is not an integer.
    #[error("{0} should be a number, actually was {1}")]
    InvalidLimit(String, Value),
    /// The pattern of the named permission is not a regular expression.
    #[error("invalid_regexp: {0}: {1}")]
    InvalidPattern(&'static str, String),
    /// A default queue type does not exist.
    #[error("unsupported default_queue_type '{0}', expected classic, quorum or stream")]
    UnknownQueueType(String),
    /// A policy has an empty definition.
    #[error("Validation failed\n\nno policy provided\n")]
    EmptyPolicy,
    /// An operator policy has a key that only other policies may have.
    #[error("Validation failed\n\n`{key}` is not allowed in an operator policy, expected one of {}\n", .allowed.join(", "))]
    OperatorKey {
        /// The offending key.
        key: String,
        /// The permitted keys.
        allowed: Vec<&'static str>,
    },
    /// A policy names an unknown rule for matching.
    #[error("unsupported matching '{0}', expected warren or rabbitmq")]
    UnknownMatching(String),
    /// A policy has a key whose feature is denied.
    #[error("Validation failed\n\nuse of deprecated {0} argument is not permitted\n")]
    DeniedKey(&'static str),
    /// The native form of a policy is damaged.
    #[error("`{NATIVE_POLICY}` is damaged: remove the field to import the other settings")]
    NativePolicy,
    /// A policy is invalid.
    #[error("Validation failed\n\n{0}\n")]
    Policy(#[from] InvalidPolicy),
}

impl InputError {
    /// RabbitMQ's text for this error, where it differs from ours. Tools compare it.
    #[must_use]
    pub fn rabbitmq_reason(&self) -> Option<String> {
        Some(match self {
            Self::NotJson(error) => format!("not_json: {error}"),
            Self::MissingFields(names) => {
                let terms: Vec<String> = names.iter().map(|name| format!("{{key_missing,{name}}}")).collect();
                format!("[{}]", terms.join(","))
            }
            Self::WrongType { field, value: Value::String(text), code, .. } => format!("{code}: `{field}` is {text}"),
            Self::WrongType { field, value, code, .. } => format!("{code}: `{field}` is {value}"),
            _ => return None,
        })
    }
}

/// Why a file of definitions was not imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The file is not a JSON object.
    #[error("invalid JSON: {0}")]
    NotJson(String),
    /// These entries are invalid. Nothing was changed.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Invalid(Vec<Remark>),
    /// The catalog is unavailable, or has changed since the file was validated. The import may be partial.
    #[error(transparent)]
    Proposal(#[from] ProposalError),
}
