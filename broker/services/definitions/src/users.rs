//! Users.

use crate::fields::{Field, Kind, optional};

/// The fields of a user.
pub const FIELDS: &[Field] = &[
    optional(
        "tags",
        Kind::Texts,
        "administrator, monitoring, policymaker, management or others; needed for RabbitMQ's form",
    ),
    optional("password", Kind::Text, "the new password"),
    optional("password_hash", Kind::Text, "instead of a password: its hash in base64; empty disables password login"),
    optional("hashing_algorithm", Kind::Text, "the hash algorithm; default: inferred from the hash's length"),
    optional("limits", Kind::Object, "max-connections, max-channels, max-publish-rate, max-publish-byte-rate"),
    optional("permissions", Kind::Object, "of a new user, by virtual host: configure, write and read"),
    optional("create", Kind::Flag, "Warren extension: whether the user must be new; omitted fields stay unchanged"),
];
