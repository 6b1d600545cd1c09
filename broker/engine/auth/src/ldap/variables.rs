//! Fills templates. Clients choose the values, so each is escaped for the syntax that it is inserted into.

use std::borrow::Cow;

use ldap3::dn_escape;
use warren_catalog::Pattern;
use warren_config::auth::{Template, Variable};

use crate::request::{Question, ResourceKind};

/// The values of the variables in one request.
#[derive(Clone, Copy)]
pub(super) struct Variables<'a> {
    pub(super) name: &'a str,
    pub(super) dn: Option<&'a str>,
    pub(super) question: Option<&'a Question>,
}

impl<'a> Variables<'a> {
    /// A variable's value; `None` if this request has none.
    pub(super) fn get(&self, variable: Variable) -> Option<&'a str> {
        let resource = || self.question?.resource.as_ref();
        Some(match variable {
            Variable::Username => self.name,
            Variable::UserDn => self.dn?,
            Variable::AdDomain => self.name.split_once('\\')?.0,
            Variable::AdUser => self.name.split_once('\\')?.1,
            Variable::Vhost => &self.question?.vhost,
            Variable::Permission => resource()?.0.name(),
            Variable::Resource => resource()?.1.name(),
            Variable::Name => &resource()?.2,
            Variable::RoutingKey => match &resource()?.1 {
                ResourceKind::Topic(key) => key,
                _ => return None,
            },
        })
    }

    /// Fills plain text.
    pub(super) fn text(&self, template: &Template) -> Option<String> {
        template.fill(|variable| self.get(variable).map(Cow::from))
    }

    /// Fills a DN or a bind name. A template without `=`, such as `${username}@example.com`, has no DN syntax that a
    /// value could alter.
    pub(super) fn dn(&self, template: &Template) -> Option<String> {
        let is_dn = template.source().contains('=');
        template.fill(|variable| {
            let value = self.get(variable)?;
            Some(if is_dn && variable != Variable::UserDn { dn_escape(value) } else { value.into() })
        })
    }

    /// Fills a regular expression.
    pub(super) fn pattern(&self, template: &Template) -> Option<String> {
        template.fill(|variable| self.get(variable).map(|value| Pattern::escape(value).into()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn values_remain_text() {
        let template = |text: &str| Template::try_from(text.to_owned()).unwrap();
        let user = |name| Variables { name, dn: Some("uid=a,dc=b"), question: None };
        assert_eq!(user("a,ou=b").dn(&template("uid=${username},dc=c")).unwrap(), r"uid=a\2cou\3db,dc=c");
        assert_eq!(user("a").dn(&template("cn=rights,${user_dn}")).unwrap(), "cn=rights,uid=a,dc=b");
        assert_eq!(user(r"CORP\a").dn(&template("${username}")).unwrap(), r"CORP\a");
        assert_eq!(user(r"CORP\a").dn(&template("${ad_user}@${ad_domain}")).unwrap(), "a@CORP");
        assert_eq!(user("a.*|").pattern(&template("^${username}-")).unwrap(), r"^a\.\*\|-");
        assert_eq!(user("${user_dn}").text(&template("${username}")).unwrap(), "${user_dn}");
        assert_eq!(user("a").text(&template("${vhost}")), None);
    }
}
