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

/// The filter that every entry matches.
const ANY: &str = "(objectClass=*)";
/// The maximum number of parts in which an attribute is read. Active Directory returns 1,500 values in each.
const MAX_RANGES: usize = 100;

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
                Condition::Exists(dn) => Ok(self.read(dn, ANY).await?.map(|entry| entry.is_some())),
                Condition::InGroup { group, attribute } => self.is_member(group, attribute).await,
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
                    let left = self.values(left, false).await?;
                    let right = self.values(right, false).await?;
                    Ok(left.zip(right).map(|(left, right)| {
                        (!left.is_empty() && left == right) || any_pair(&left, &right, |left, right| left == right)
                    }))
                }
                Condition::Match(texts, patterns) => {
                    let texts = self.values(texts, false).await?;
                    let patterns = self.values(patterns, true).await?;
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

    /// The DN of an entry as the server spells it, if the entry matches the filter. Undefined if the entry is missing.
    async fn read(&mut self, dn: &Template, filter: &str) -> Result<Option<Option<String>>, Error> {
        // The empty DN names the server's root entry, which always exists.
        let Some(dn) = self.variables.dn(dn).filter(|dn| !dn.trim().is_empty()) else { return Ok(None) };
        let entries = self.search(Search::for_names(&dn, Scope::Base, filter, 1)).await?;
        Ok(entries.map(|mut entries| entries.pop().map(|entry| entry.dn)))
    }

    /// Whether the directory knows the user by `user_dn`. A bind name such as `user@example.com` is in no group's members.
    async fn knows_user(&mut self) -> Result<bool, Error> {
        let Some(user) = self.variables.dn.filter(|dn| !dn.trim().is_empty()) else { return Ok(false) };
        Ok(self.search(Search::for_names(user, Scope::Base, ANY, 1)).await?.is_some_and(|found| !found.is_empty()))
    }

    async fn is_member(&mut self, group: &Template, attribute: &str) -> Truth {
        match self.read(group, &equality(attribute, self.variables.dn.unwrap_or_default())).await? {
            Some(None) => Ok(self.knows_user().await?.then_some(false)),
            found => Ok(found.map(|_| true)),
        }
    }

    /// Walks from the user to the groups that contain it. Groups may form cycles.
    async fn is_nested_member(&mut self, group: &Template, attribute: &str, scope: Scope) -> Truth {
        // DNs have many spellings, so only the server's own can be compared.
        let (Some(Some(wanted)), Some(user)) = (self.read(group, ANY).await?, self.variables.dn) else {
            return Ok(None);
        };
        let wanted = wanted.to_lowercase();
        let base = self.groups_base;
        let mut pending = vec![user.to_owned()];
        let mut seen = HashSet::new();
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
        // The walk cannot have found a group outside its scope.
        let searched = self.search(Search::for_names(base, Scope::Base, ANY, 1)).await?;
        let base = searched.and_then(|mut entries| entries.pop()).map(|entry| entry.dn.to_lowercase());
        let is_in_scope = base.is_some_and(|base| is_below(&wanted, &base, scope));
        Ok((is_in_scope && self.knows_user().await?).then_some(false))
    }

    /// The values of an operand. A missing attribute has none; a missing entry or variable is undefined.
    async fn values(&mut self, operand: &Operand, is_pattern: bool) -> Result<Option<Vec<String>>, Error> {
        let (dn, name) = match operand {
            Operand::Text(text) if is_pattern => return Ok(self.variables.pattern(text).map(|text| vec![text])),
            Operand::Text(text) => return Ok(self.variables.text(text).map(|text| vec![text])),
            Operand::Attribute { dn, name } => (dn, name),
        };
        let Some(dn) = self.variables.dn(dn) else { return Ok(None) };
        // As in RabbitMQ, the first entry of the subtree that has the attribute counts.
        let filter = &format!("({name}=*)");
        let search = Search { base: &dn, scope: Scope::Subtree, filter, attribute: name, limit: 1 };
        let Some(mut entries) = self.search(search).await? else { return Ok(None) };
        let mut values = Vec::new();
        if entries.is_empty() {
            return Ok(Some(values));
        }
        for _ in 0..MAX_RANGES {
            let Some(mut entry) = entries.pop() else { break };
            let Some((part, next)) = take_values(&mut entry, name) else { break };
            values.extend(part);
            let Some(next) = next else { return Ok(Some(values)) };
            let attribute = &format!("{name};range={next}-*");
            let rest = Search { base: &entry.dn, scope: Scope::Base, filter: ANY, attribute, limit: 1 };
            entries = self.search(rest).await?.unwrap_or_default();
        }
        Ok(None)
    }
}

/// Whether a search below `base` covers an entry. Both DNs are spelled by the server.
fn is_below(dn: &str, base: &str, scope: Scope) -> bool {
    let names = if base.is_empty() { Some(dn) } else { dn.strip_suffix(base).and_then(|rest| rest.strip_suffix(',')) };
    match scope {
        Scope::OneLevel => names.is_some_and(|names| !names.replace(r"\\", "").replace(r"\,", "").contains(',')),
        _ => names.is_some() || dn == base,
    }
}

/// Takes the values of the one attribute that a search has requested, and returns the index of the next value if more
/// follow. Active Directory names a part of a long attribute `NAME;range=FIRST-LAST`, where the last part ends with `*`.
/// `None` if the server has returned no text for it.
fn take_values(entry: &mut SearchEntry, name: &str) -> Option<(Vec<String>, Option<u64>)> {
    let ranged = entry.attrs.keys().find(|found| found.to_lowercase().contains(";range="));
    let named = || entry.attrs.keys().find(|found| found.eq_ignore_ascii_case(name));
    // A server returns an alias, such as `surname`, under the attribute's main name.
    let only = || entry.attrs.keys().next().filter(|_| entry.attrs.len() == 1);
    let next = match ranged.and_then(|found| found.rsplit_once('-')) {
        None | Some((_, "*")) => None,
        Some((_, last)) => Some(last.parse::<u64>().ok()?.checked_add(1)?),
    };
    let found = ranged.or_else(named).or_else(only)?.clone();
    Some((entry.attrs.remove(&found)?, next))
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

    #[test]
    fn a_long_attribute_is_read_in_ranges() {
        let take = |names: &[&str]| {
            let attrs = names.iter().map(|name| ((*name).to_owned(), vec![(*name).to_owned()])).collect();
            let mut entry = SearchEntry { dn: String::new(), attrs, bin_attrs: Default::default() };
            take_values(&mut entry, "memberof").map(|(values, next)| (values.concat(), next))
        };
        assert_eq!(take(&["memberOf"]), Some(("memberOf".to_owned(), None)));
        let first = "memberOf;range=0-1499";
        let last = "memberOf;Range=1500-*";
        assert_eq!(take(&["memberOf", first]), Some((first.to_owned(), Some(1500))));
        assert_eq!(take(&[last]), Some((last.to_owned(), None)));
        assert_eq!((take(&[]), take(&["memberOf;range=0-x"])), (None, None));
    }

    #[test]
    fn a_scope_covers_whole_names() {
        let covered = |dn| [Scope::OneLevel, Scope::Subtree].map(|scope| is_below(dn, "ou=g,dc=x", scope));
        assert_eq!(covered(r"cn=a\,b,ou=g,dc=x"), [true, true]);
        assert_eq!(covered("cn=a,ou=b,ou=g,dc=x"), [false, true]);
        assert_eq!(covered("cn=a,sou=g,dc=x"), [false, false]);
    }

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
            let server = Server::new("");
            let settings = ldap3::LdapConnSettings::new();
            let connection = &mut Connection::new(&server, &settings, Duration::ZERO);
            let variables = Variables { name, dn: None, question: Some(&question) };
            let parsed = Query::try_from(query.parse::<toml::Value>().unwrap()).unwrap();
            let mut evaluation = Evaluation { connection, bind: None, variables, groups_base: "" };
            assert_eq!(evaluation.evaluate(parsed.condition()).await.unwrap(), expected, "{query}");
        }
    }
}
