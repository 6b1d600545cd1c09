//! Evaluates queries.
//!
//! A condition is true, false or *undefined* (`None`), for example if its group does not exist. Undefined does not allow
//! an access, and its negation is undefined too, so that a misspelled group in `not` does not admit every user.

use std::collections::HashSet;
use std::pin::Pin;

use ldap3::{Scope, SearchEntry, ldap_escape};
use warren_catalog::Pattern;
use warren_config::auth::{Condition, Operand, Template};

use super::Error;
use super::connection::{Bind, Connection, Search};
use super::variables::Variables;

/// The maximum number of groups that the search for a nested group visits.
const MAX_GROUPS: u16 = 2000;

type Truth = Result<Option<bool>, Error>;

/// The context of a request's queries.
pub(super) struct Evaluation<'a, 'server> {
    pub(super) connection: &'a mut Connection<'server>,
    /// `None` if searches need the user's password and it is not available.
    pub(super) bind: Option<&'a Bind>,
    pub(super) variables: Variables<'a>,
    pub(super) groups_base: &'a str,
}

impl Evaluation<'_, '_> {
    pub(super) async fn holds(&mut self, condition: &Condition) -> Result<bool, Error> {
        Ok(self.evaluate(condition).await? == Some(true))
    }

    fn evaluate<'a>(&'a mut self, condition: &'a Condition) -> Pin<Box<dyn Future<Output = Truth> + Send + 'a>> {
        Box::pin(async move {
            match condition {
                Condition::Constant(constant) => Ok(Some(*constant)),
                Condition::Exists(dn) => self.has_entry(dn, "(objectClass=*)").await,
                Condition::InGroup { group, attribute } => {
                    self.has_entry(group, &equality(attribute, self.variables.dn.unwrap_or_default())).await
                }
                Condition::InGroupNested { group, attribute, one_level } => {
                    self.is_nested_member(group, attribute, if *one_level { Scope::OneLevel } else { Scope::Subtree })
                        .await
                }
                Condition::For(cases) => {
                    match cases.iter().find(|(variable, value, _)| self.variables.get(*variable) == Some(value)) {
                        Some((_, _, condition)) => self.evaluate(condition).await,
                        None => Ok(None),
                    }
                }
                Condition::Not(condition) => Ok(self.evaluate(condition).await?.map(|truth| !truth)),
                Condition::And(conditions) => self.first(conditions, false).await,
                Condition::Or(conditions) => self.first(conditions, true).await,
                Condition::Equals(left, right) => {
                    let (left, right) = (self.values(left, false).await?, self.values(right, false).await?);
                    Ok(left.zip(right).map(|(left, right)| {
                        (!left.is_empty() && left == right) || any_pair(&left, &right, |left, right| left == right)
                    }))
                }
                Condition::Match(texts, patterns) => {
                    let (texts, patterns) = (self.values(texts, false).await?, self.values(patterns, true).await?);
                    // A pattern from an attribute may be invalid.
                    let patterns = patterns.filter(|all| all.iter().all(|pattern| Pattern::check(pattern).is_ok()));
                    let matches = |text: &str, pattern: &str| Pattern::new(pattern).is_match(text);
                    Ok(texts.zip(patterns).map(|(texts, patterns)| any_pair(&texts, &patterns, matches)))
                }
            }
        })
    }

    /// Evaluates conditions until one has the `decisive` value.
    async fn first(&mut self, conditions: &[Condition], decisive: bool) -> Truth {
        let mut result = Some(!decisive);
        for condition in conditions {
            match self.evaluate(condition).await? {
                Some(truth) if truth == decisive => return Ok(Some(decisive)),
                Some(_) => {}
                None => result = None,
            }
        }
        Ok(result)
    }

    async fn search(&mut self, search: Search<'_>) -> Result<Option<Vec<SearchEntry>>, Error> {
        self.connection.search(self.bind.ok_or(Error::NoPassword)?, search).await
    }

    async fn has_entry(&mut self, dn: &Template, filter: &str) -> Truth {
        // The empty DN names the server's root entry, which always exists.
        let Some(dn) = self.variables.dn(dn).filter(|dn| !dn.trim().is_empty()) else { return Ok(None) };
        Ok(self.search(Search::for_names(&dn, Scope::Base, filter, 1)).await?.map(|entries| !entries.is_empty()))
    }

    /// Walks from the user to the groups that contain it. Groups may form cycles.
    async fn is_nested_member(&mut self, group: &Template, attribute: &str, scope: Scope) -> Truth {
        let (Some(wanted), Some(user)) = (self.variables.dn(group), self.variables.dn) else { return Ok(None) };
        let (wanted, base) = (wanted.to_lowercase(), self.groups_base);
        let (mut pending, mut seen) = (vec![user.to_owned()], HashSet::new());
        while let Some(member) = pending.pop() {
            let filter = equality(attribute, &member);
            let Some(groups) = self.search(Search::for_names(base, scope, &filter, MAX_GROUPS)).await? else {
                return Ok(None);
            };
            pending.extend(groups.into_iter().map(|group| group.dn).filter(|dn| seen.insert(dn.to_lowercase())));
            if seen.contains(&wanted) {
                return Ok(Some(true));
            }
            if seen.len() >= MAX_GROUPS.into() {
                return Err(Error::TooManyGroups);
            }
        }
        Ok(Some(false))
    }

    /// The values of an operand. A missing entry or attribute has none; a missing variable is undefined.
    async fn values(&mut self, operand: &Operand, is_pattern: bool) -> Result<Option<Vec<String>>, Error> {
        let (dn, name) = match operand {
            Operand::Text(text) if is_pattern => return Ok(self.variables.pattern(text).map(|text| vec![text])),
            Operand::Text(text) => return Ok(self.variables.text(text).map(|text| vec![text])),
            Operand::Attribute { dn, name } => (dn, name),
        };
        let Some(dn) = self.variables.dn(dn) else { return Ok(None) };
        // As in RabbitMQ, the first entry of the subtree that has the attribute counts.
        let filter = &format!("({name}=*)");
        let entries =
            self.search(Search { base: &dn, scope: Scope::Subtree, filter, attribute: name, limit: 1 }).await?;
        let attributes = entries.into_iter().flatten().take(1).flat_map(|entry| entry.attrs);
        Ok(Some(attributes.filter(|(found, _)| found.eq_ignore_ascii_case(name)).flat_map(|(_, all)| all).collect()))
    }
}

fn equality(attribute: &str, value: &str) -> String {
    format!("({attribute}={})", ldap_escape(value))
}

/// Compares a single value with each of the other operand's. As in RabbitMQ, two lists are not compared.
fn any_pair(left: &[String], right: &[String], test: impl Fn(&str, &str) -> bool) -> bool {
    (left.len() == 1 || right.len() == 1) && left.iter().any(|left| right.iter().any(|right| test(left, right)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use warren_catalog::Verb;
    use warren_config::auth::Query;

    use super::super::connection::Server;
    use super::*;
    use crate::request::{Question, ResourceKind};

    #[tokio::test]
    async fn undefined_conditions_never_allow() {
        const UNDEFINED: &str = "{ for = [{ permission = 'write', then = true }] }";
        let resource = Some((Verb::Read, ResourceKind::Queue, "a.b-orders".to_owned()));
        let question = Question { vhost: "v".to_owned(), resource, client_id: None };
        for (name, query, expected) in [
            ("a.b", "{ match = ['${name}', '^${username}-'] }".to_owned(), Some(true)),
            ("...", "{ match = ['${name}', '^${username}-'] }".to_owned(), Some(false)),
            (
                "v",
                "{ for = [{ resource = 'queue', then = { equals = ['${vhost}', '${username}'] } }] }".to_owned(),
                Some(true),
            ),
            ("a", "{ not = { equals = ['${routing_key}', 'x'] } }".to_owned(), None),
            ("a", format!("{{ not = {UNDEFINED} }}"), None),
            ("a", format!("{{ not = {{ and = [{UNDEFINED}, true] }} }}"), None),
            ("a", format!("{{ and = [{UNDEFINED}, false] }}"), Some(false)),
            ("a", format!("{{ or = [{UNDEFINED}, true] }}"), Some(true)),
        ] {
            let (server, settings) = (Server::new(""), ldap3::LdapConnSettings::new());
            let connection = &mut Connection::new(&server, &settings, Duration::ZERO);
            let variables = Variables { name, dn: None, question: Some(&question) };
            let parsed = Query::try_from(query.parse::<toml::Value>().unwrap()).unwrap();
            let mut evaluation = Evaluation { connection, bind: None, variables, groups_base: "" };
            assert_eq!(evaluation.evaluate(parsed.condition()).await.unwrap(), expected, "{query}");
        }
    }
}
