//! The options for the first user of a cluster, and for logins.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{Secret, SourceError};

/// `[users]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct UserConfig {
    /// The administrator made when a cluster forms.
    pub default_user: String,
    /// Its password.
    pub default_password: Secret,
    /// The file that holds it instead.
    pub default_password_file: Option<PathBuf>,
    /// Its tags.
    pub default_tags: Vec<String>,
    /// The virtual host made with it.
    pub default_vhost: String,
    /// The pattern of its configure permission in that virtual host.
    pub default_configure: String,
    /// The pattern of its write permission.
    pub default_write: String,
    /// The pattern of its read permission.
    pub default_read: String,
    /// Further virtual hosts that are made with it, each with its default queue type or an empty string.
    pub additional_vhosts: BTreeMap<String, String>,
    /// Whether it is also made if definitions are imported at every start, provided that they have no user.
    pub default_with_definitions: bool,
    /// Whether its password is reset to the configured one at every start.
    pub update_default_password: bool,
    /// The user that [`Mechanism::Anonymous`] logs in as.
    pub anonymous_user: String,
    /// That user's password.
    pub anonymous_password: Secret,
    /// Users who may connect from the node's own machine only.
    pub loopback_only: Vec<String>,
}

impl Default for UserConfig {
    fn default() -> Self {
        Self {
            default_user: "guest".to_owned(),
            default_password: "guest".into(),
            default_password_file: None,
            default_tags: vec!["administrator".to_owned()],
            default_vhost: "/".to_owned(),
            default_configure: ".*".to_owned(),
            default_write: ".*".to_owned(),
            default_read: ".*".to_owned(),
            additional_vhosts: BTreeMap::new(),
            default_with_definitions: false,
            update_default_password: false,
            anonymous_user: "guest".to_owned(),
            anonymous_password: "guest".into(),
            loopback_only: vec!["guest".to_owned()],
        }
    }
}

impl UserConfig {
    /// Whether the default user's password is the built-in, public one.
    #[must_use]
    pub fn has_built_in_password(&self) -> bool {
        self.default_password_file.is_none()
            && self.default_password.expose() == Self::default().default_password.expose()
    }

    /// The password of the default user.
    ///
    /// # Errors
    /// If it is in a file that cannot be read.
    pub fn password(&self) -> Result<Secret, SourceError> {
        self.default_password_file.as_deref().map_or_else(|| Ok(self.default_password.clone()), Secret::read)
    }
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mechanism {
    /// The client's certificate. It is offered only to clients that present one.
    External,
    /// A user name and a password.
    Plain,
    /// The same in an AMQP field table.
    AmqPlain,
    /// No credentials: the client becomes [`UserConfig::anonymous_user`].
    Anonymous,
}

impl Mechanism {
    /// All mechanisms.
    pub const ALL: [Self; 4] = [Self::External, Self::Plain, Self::AmqPlain, Self::Anonymous];

    /// The name in the protocol.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::External => "EXTERNAL",
            Self::Plain => "PLAIN",
            Self::AmqPlain => "AMQPLAIN",
            Self::Anonymous => "ANONYMOUS",
        }
    }
}
