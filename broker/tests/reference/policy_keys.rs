//! The policy reference, from policy-keys.toml. The tests check its keys, defaults and examples
//! against the parser of policy files.

use std::collections::BTreeSet;

use serde::Deserialize;
use toml::{Table, Value};
use warren_policy::{Policy, PolicySource, keys};

use super::table;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Reference {
    introduction: String,
    section: Vec<Section>,
}

/// The keys of one TOML table in a policy.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Section {
    /// The path of the table; empty for the policy itself.
    path: Vec<String>,
    about: String,
    /// A valid policy that has this table.
    example: String,
    /// Name, default and description. The default is a TOML value, `required`, or empty if the key is unset.
    keys: Vec<[String; 3]>,
}

fn reference() -> Reference {
    toml::from_str(include_str!("policy-keys.toml")).unwrap()
}

pub(super) fn page() -> String {
    let Reference { introduction, section } = reference();
    let mut page = format!("# Policy keys\n\n{introduction}\n");
    for Section { path, about, example, keys } in section {
        let title = if path.is_empty() { "policy".to_owned() } else { path.join(".") };
        let row = |[key, default, description]: [String; 3]| {
            let default = if ["", "required"].contains(&default.as_str()) { default } else { format!("`{default}`") };
            [format!("`{key}`"), default, description]
        };
        let mut rows: Vec<_> = keys.into_iter().map(row).collect();
        if path == ["definition"] {
            let ignored = keys::ALL.iter().filter_map(|key| Some((key.name, key.ignored_because?)));
            rows.extend(ignored.map(|(key, why)| [format!("`{key}`"), String::new(), format!("No effect: {why}.")]));
        }
        page += &format!("## {title}\n\n{about}\n\n```toml\n[[policy]]\n{example}```\n\n");
        page += &table(["Key", "Default", "Description"], &rows);
    }
    page + &super::queue_types::section()
}

impl Section {
    /// Parses the example with one key of this table set or removed.
    fn parse_with(&self, key: &str, value: Option<Value>) -> Result<Policy, String> {
        let mut policy = Value::Table(toml::from_str(&self.example).unwrap());
        let table = self.path.iter().fold(&mut policy, |outer, name| {
            let inner = outer.get_mut(name.as_str()).unwrap();
            if inner.is_array() { inner.get_mut(0).unwrap() } else { inner }
        });
        let table = table.as_table_mut().unwrap();
        table.remove(key);
        table.extend(value.map(|value| (key.to_owned(), value)));
        let source = PolicySource::deserialize(policy).map_err(|error| error.to_string())?;
        Policy::try_from(source).map_err(|error| error.to_string())
    }
}

#[test]
fn the_documented_keys_are_those_that_the_parser_accepts() {
    for section in reference().section {
        let documented: BTreeSet<&str> = section.keys.iter().map(|[key, ..]| key.as_str()).collect();
        let error = section.parse_with("?", Some(Value::Boolean(true))).unwrap_err();
        let accepted: BTreeSet<&str> = if section.path == ["definition"] {
            let effective = keys::ALL.iter().filter(|key| key.values.is_some() && key.ignored_because.is_none());
            effective.map(|key| key.name).collect()
        } else {
            // serde lists them: unknown field `?`, expected one of `a`, `b`
            error.lines().next().unwrap().split('`').skip(3).step_by(2).collect()
        };
        assert_eq!(documented, accepted, "{:?}: {error}", section.path);
    }
}

#[test]
fn the_documented_defaults_are_those_of_the_parser() {
    for section in reference().section {
        section.parse_with("?", None).unwrap();
        for [key, default, _] in &section.keys {
            let omitted = section.parse_with(key, None);
            match default.as_str() {
                "" => {}
                "required" => assert!(omitted.is_err(), "{key} is optional"),
                value => {
                    let value = toml::from_str::<Table>(&format!("value = {value}")).unwrap().remove("value");
                    // A written key takes part in matching, whatever its value.
                    let settings = |policy: Policy| Policy { typed_keys: BTreeSet::new(), ..policy };
                    let given = section.parse_with(key, value);
                    assert_eq!(settings(given.unwrap()), settings(omitted.unwrap()), "{key}");
                }
            }
        }
    }
}
