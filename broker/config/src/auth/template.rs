//! Text with `${variables}`, for the DNs and patterns of the LDAP backend.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// A value that depends on the user or on the access that is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable {
    /// The name with which the user logged in.
    Username,
    /// The user's DN.
    UserDn,
    /// The part of a name of the form `DOMAIN\user` before the backslash.
    AdDomain,
    /// The part after it.
    AdUser,
    /// The virtual host.
    Vhost,
    /// `queue`, `exchange` or `topic`.
    Resource,
    /// The name of the queue or exchange.
    Name,
    /// `configure`, `write` or `read`.
    Permission,
    /// The routing key on a topic exchange.
    RoutingKey,
}

impl Variable {
    /// The variable with this name in RabbitMQ.
    pub(super) fn parse(name: &str) -> Result<Self, String> {
        Ok(match name {
            "username" | "variable_map.username" => Self::Username,
            "user_dn" => Self::UserDn,
            "ad_domain" => Self::AdDomain,
            "ad_user" => Self::AdUser,
            "vhost" | "variable_map.vhost" => Self::Vhost,
            "resource" => Self::Resource,
            "name" => Self::Name,
            "permission" => Self::Permission,
            "routing_key" => Self::RoutingKey,
            _ => {
                return Err(format!(
                    "unknown variable {name:?}, expected username, user_dn, ad_domain, ad_user, vhost, resource, \
                     name, permission or routing_key"
                ));
            }
        })
    }
}

/// Text with variables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Template {
    source: String,
    /// Each variable with the text before it.
    parts: Vec<(String, Variable)>,
    end: String,
}

impl Template {
    /// `${username}`.
    pub(super) fn username() -> Self {
        let parts = vec![(String::new(), Variable::Username)];
        Self { source: "${username}".to_owned(), parts, end: String::new() }
    }

    /// The text as it was configured.
    #[must_use]
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Replaces the variables. Values are not searched for further variables. Returns `None` if a variable has no
    /// value.
    pub fn fill<'a>(&self, value: impl Fn(Variable) -> Option<Cow<'a, str>>) -> Option<String> {
        let mut filled = String::new();
        for (text, variable) in &self.parts {
            filled.push_str(text);
            filled.push_str(&value(*variable)?);
        }
        Some(filled + &self.end)
    }
}

impl TryFrom<String> for Template {
    type Error = String;

    fn try_from(source: String) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut rest = source.as_str();
        while let Some((text, variable)) = rest.split_once("${") {
            let (name, after) = variable.split_once('}').ok_or("expected } after ${")?;
            parts.push((text.to_owned(), Variable::parse(name)?));
            rest = after;
        }
        let end = rest.to_owned();
        Ok(Self { source, parts, end })
    }
}

impl From<Template> for String {
    fn from(template: Template) -> Self {
        template.source
    }
}
