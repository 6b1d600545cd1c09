//! Parses and checks policy files. A file with an error is refused as a whole, and all its
//! errors are reported with their places.

use std::path::{Path, PathBuf};

use figment::value::Value;
use warren_amqp::uri::Uri;
use warren_catalog::Pattern;
use warren_config::{Place, Problem, SourceError, SourceFile, deserialize_lenient, list, remove_value};
use warren_policy::{Link, Policy, PolicyError, PolicySource, idle};

/// The content of a policy file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyFile {
    /// Its policies, in order.
    pub policies: Vec<Policy>,
    /// Settings that have no effect, and why.
    pub notes: Vec<String>,
}

/// Why a policy file was refused. Then none of its policies takes effect.
#[derive(Debug, thiserror::Error)]
pub enum PolicyFileError {
    /// It could not be read or is not TOML.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// It does not mention policies at all, which is more likely an accident than an intention.
    #[error("{}: the file is empty; to remove all policies, write `policy = []`", .0.display())]
    Empty(PathBuf),
    /// It has unknown keys or invalid values.
    #[error("{}", list(.0))]
    Invalid(Vec<(Place, Problem)>),
}

/// Reads and checks a policy file.
///
/// # Errors
/// All errors in it, each with file, line, column, key and what was expected.
pub fn read(path: &Path) -> Result<PolicyFile, PolicyFileError> {
    check(&SourceFile::read(path)?)
}

/// Checks the text of a policy file. Errors are reported with this path.
///
/// # Errors
/// All errors in it, each with file, line, column, key and what was expected.
pub fn parse(path: &Path, text: String) -> Result<PolicyFile, PolicyFileError> {
    check(&SourceFile::parse(path, text)?)
}

fn check(source: &SourceFile) -> Result<PolicyFile, PolicyFileError> {
    if source.values().is_empty() {
        return Err(PolicyFileError::Empty(source.path().to_owned()));
    }
    let mut problems = Vec::new();
    let mut file = PolicyFile::default();
    for (index, table) in tables(source, &mut problems).into_iter().enumerate() {
        let before = problems.len();
        if let Some(policy) = policy(table, &mut file.notes, &mut problems) {
            let twin = file.policies.iter().any(|other| (&other.name, &other.vhost) == (&policy.name, &policy.vhost));
            if twin {
                let reason = format!("duplicate name: vhost {:?} already has a policy {:?}", policy.vhost, policy.name);
                problems.push(Problem::new("name", reason));
            }
            file.policies.push(policy);
        }
        for problem in &mut problems[before..] {
            problem.path.splice(0..0, ["policy".to_owned(), index.to_string()]);
        }
    }
    if problems.is_empty() { Ok(file) } else { Err(PolicyFileError::Invalid(source.placed(problems))) }
}

/// Why a single policy was rejected.
#[derive(Debug, thiserror::Error)]
pub enum InvalidPolicy {
    /// A key is unknown or has the wrong type.
    #[error(transparent)]
    Shape(#[from] serde_json::Error),
    /// The settings are invalid or contradictory.
    #[error(transparent)]
    Settings(#[from] PolicyError),
    /// A pattern or URI is malformed.
    #[error("{}: {}", .0.path.join("."), .0.reason)]
    Syntax(Problem),
    /// An edit contradicts another part of the policy.
    #[error("{0}")]
    Conflict(&'static str),
    /// The `settings` of an edit have a key that belongs elsewhere, or nowhere.
    #[error("`settings` has the key `{0}`, expected one of {keys}", keys = crate::settings::SETTINGS.join(", "))]
    UnknownSetting(String),
}

/// Parses one policy from JSON with the keys of a `[[policy]]` table.
///
/// # Errors
/// The first error in the policy.
pub fn from_json(source: serde_json::Value) -> Result<Policy, InvalidPolicy> {
    let policy = Policy::try_from(serde_json::from_value::<PolicySource>(source)?)?;
    syntax_errors(&policy).into_iter().next().map_or(Ok(policy), |problem| Err(InvalidPolicy::Syntax(problem)))
}

/// Reads one `[[policy]]` table. The paths of its problems are relative to it.
fn policy(mut table: Value, notes: &mut Vec<String>, problems: &mut Vec<Problem>) -> Option<Policy> {
    let mut taken: Vec<String> = Vec::new();
    loop {
        let (source, wrong) = deserialize_lenient::<PolicySource>(table.clone());
        problems.extend(wrong.iter().cloned());
        let source = source.filter(|_| wrong.is_empty())?;
        let definition = source.definition.clone().unwrap_or_default();
        let policy = match Policy::try_from(source) {
            Ok(policy) => policy,
            Err(error) => {
                let mut path: Vec<String> = error.path().into_iter().map(str::to_owned).collect();
                let is_new = match &error {
                    PolicyError::Definition { key, .. } => !taken.contains(key),
                    // After keys were removed from the definition, further errors may be spurious.
                    _ => taken.is_empty(),
                };
                if is_new {
                    problems.push(Problem { path: path.clone(), reason: error.to_string() });
                }
                let PolicyError::Definition { key, .. } = error else { return None };
                // Parsing stops at a definition's first invalid key. Removing that key reveals the next error.
                if !is_new || !remove_value(&mut table, &mut path) {
                    return None;
                }
                if key == "ha-mode" {
                    remove_value(&mut table, &mut vec!["definition".to_owned(), "ha-params".to_owned()]);
                }
                taken.push(key);
                continue;
            }
        };
        problems.extend(syntax_errors(&policy));
        let describe = |(key, reason)| format!("policy {:?}: `{key}` has no effect: {reason}", policy.name);
        notes.extend(idle(&definition).map(describe));
        return Some(policy);
    }
}

/// Patterns of a policy that are not regular expressions, and URIs that are not valid.
fn syntax_errors(policy: &Policy) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut check = |key: &str, pattern: &str| {
        if let Err(error) = Pattern::check(pattern) {
            let error = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
            problems.push(Problem::new(key, format!("not a regular expression: {error}")));
        }
    };
    check("pattern", &policy.pattern);
    match &policy.link {
        Some(Link::UpstreamPattern(pattern)) => check("definition.federation-upstream-pattern", pattern),
        Some(Link::Sites(sites)) => {
            let wrong = |uri: &String| match uri.parse::<Uri>() {
                Err(error) => Some(error.to_string()),
                Ok(uri) if uri.is_local() => Some("a URI without a host refers to this cluster".to_owned()),
                Ok(_) => None,
            };
            for (nth, site) in sites.sites.iter().enumerate() {
                let reason = site.uris.iter().find_map(wrong);
                problems.extend(reason.map(|reason| Problem::new(&format!("multi-active.sites.{nth}.uri"), reason)));
            }
        }
        _ => {}
    }
    problems
}

/// The `[[policy]]` tables. Any other key at the top level is an error.
fn tables(source: &SourceFile, problems: &mut Vec<Problem>) -> Vec<Value> {
    let mut tables = Vec::new();
    for (key, value) in source.values() {
        match value {
            Value::Array(_, policies) if key == "policy" => tables.clone_from(policies),
            _ if key == "policy" => problems.push(Problem::new("policy", "expected [[policy]] tables")),
            _ => {
                let reason = "unknown key, expected [[policy]] tables";
                problems.push(Problem { path: vec![key.clone()], reason: reason.to_owned() });
            }
        }
    }
    tables
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests {
    use warren_policy::ApplyTo;

    use super::*;

    /// Two valid policies.
    pub(crate) const VALID: &str = r#"
[[policy]]
name = "orders"
pattern = "^orders\\."
priority = 10
mode = "mirror"
mirror = { replicas = 3, min-in-sync = 2, leaders = "balanced" }

[[policy]]
name = "named"
vhost = "shop"
pattern = ".*"
apply-to = "queues"
mode = "mirror"
mirror = { replicas = ["a", "b"], min-in-sync = 1, leaders = "first" }
"#;

    fn error_text(text: &str) -> String {
        parse(Path::new("p.toml"), text.to_owned()).unwrap_err().to_string()
    }

    #[test]
    fn a_valid_file_yields_its_policies_in_order() {
        let policies = parse(Path::new("p.toml"), VALID.to_owned()).unwrap().policies;
        assert_eq!(policies.iter().map(|policy| policy.name.as_str()).collect::<Vec<_>>(), ["orders", "named"]);
        assert_eq!(policies[0].priority, 10);
        assert_eq!(policies[1].vhost, "shop");
    }

    #[test]
    fn errors_name_the_line_and_the_key() {
        for (text, expected) in [
            (
                "[[policy]]\nname = \"a\"\npattern = \"x\"\napply-to = \"exchanges\"\nmode = \"multi-active\"\nmulti-active = { scope = \"all\", sites = [] }\n",
                "p.toml:6:18: policy[0].multi-active.scope: `multi-active.scope`: is \"all\", expected",
            ),
            (
                "[[policy]]\nname = \"a\"\npattern = \"x\"\napply-to = \"exchanges\"\nmode = \"multi-active\"\nmulti-active = { scope = \"exchange\", sites = [\n  { name = \"b\", uri = \"http://b\" },\n] }\n",
                "p.toml:7:17: policy[0].multi-active.sites[0].uri: invalid AMQP URI",
            ),
            (
                "[[policy]]\nname = \"a\"\npattern = \"x\"\nmode = \"multi-active\"\n",
                "p.toml:1:1: policy[0].multi-active: `multi-active`: is missing",
            ),
            (
                "[[policy]]\nname = \"a\"\npattern = \"x\"\nmode = \"miror\"\n",
                "p.toml:4:1: policy[0].mode: invalid value \"miror\", expected one of mirror, primary-backup,",
            ),
            (
                "[[policy]]\nname = \"a\"\npattern = \"x\"\nlimits = { message-ttl = \"1 year\" }\n",
                "p.toml:4:12: policy[0].limits.message-ttl: ",
            ),
            (
                "[[policy]]\nname = \"a\"\npattern = \"x\"\ndefinition = { ha-mode = \"some\" }\n",
                "p.toml:4:16: policy[0].definition.ha-mode: `ha-mode` must be",
            ),
            (
                "[[policy]]\nname = \"a\"\npattern = \"x\"\nmode = \"primary-backup\"\nprimary-backup = { nodes = [\"a\", \"a\"] }\n",
                "p.toml:5:20: policy[0].primary-backup.nodes: `primary-backup.nodes`: lists 'a' twice",
            ),
            (
                "[[policy]]\nname = \"a\"\npattern = \"(\"\nmode = \"mirror\"\n",
                "p.toml:3:1: policy[0].pattern: not a regular expression",
            ),
            (
                "[[policy]]\nname = \"a\"\npattern = \"x\"\nmode = \"mirror\"\nmirror = { replicas = 2, min-in-sync = 3 }\n",
                "p.toml:5:26: policy[0].mirror.min-in-sync: `mirror.min-in-sync`: 3 exceeds the number of replicas, 2",
            ),
            (
                "[[policy]]\nname = \"a\"\npattern = \"x\"\nmode = \"mirror\"\nmirror = { replicaz = 2 }\n",
                "p.toml:5:12: policy[0].mirror.replicaz: unknown key, expected one of durability, leaders, min-in-sync, promote-on-shutdown, replicas",
            ),
            ("[[policy]]\nname = \"a\"\nmode = \"mirror\"\n", "p.toml:1:1: policy[0]: missing field"),
            ("\n[policies]\n", "p.toml:2:2: policies: unknown key"),
            ("policy = 3\n", "p.toml:1:1: policy: expected [[policy]] tables"),
        ] {
            let found = error_text(text);
            assert!(found.starts_with(expected), "{text}\n{found}");
        }
    }

    #[test]
    fn all_errors_are_reported_together() {
        let found = error_text(&format!("{VALID}{VALID}").replace("leaders = \"balanced\"", "leaders = \"loud\""));
        assert_eq!(found.lines().count(), 3, "{found}");
        assert!(found.contains("already has a policy \"named\""), "{found}");
    }

    #[test]
    fn an_empty_file_is_invalid_but_an_empty_list_is_valid() {
        for empty in ["", "\n", "# no longer needed\n"] {
            assert!(error_text(empty).contains("write `policy = []`"), "{empty:?}");
        }
        assert_eq!(parse(Path::new("p.toml"), "policy = []\n".to_owned()).unwrap(), PolicyFile::default());
    }

    #[test]
    fn every_error_in_a_policy_is_reported() {
        let definition = "definition = { ha-mode = \"some\", ha-params = 2, max-length = \"x\", shiny = 1 }";
        let found = error_text(&format!("[[policy]]\nname = 1\npattern = 2\n{definition}\n"));
        assert_eq!(found.lines().count(), 2, "{found}");
        let found = error_text(&format!("[[policy]]\nname = \"a\"\npattern = \"\"\n{definition}\n"));
        let keys: Vec<&str> = found.lines().filter_map(|line| line.split(": ").nth(1)).collect();
        let expected = ["ha-mode", "max-length", "shiny"].map(|key| format!("policy[0].definition.{key}"));
        assert_eq!(keys, expected, "{found}");
    }

    #[test]
    fn a_misspelt_mode_gets_a_suggestion() {
        let policy = |mode: &str| format!("[[policy]]\nname = \"a\"\npattern = \"\"\nmode = {mode:?}\nmirror = {{}}\n");
        assert_eq!(
            error_text(&policy("Mirror")),
            "p.toml:4:1: policy[0].mode: invalid value \"Mirror\", expected \"mirror\""
        );
        assert!(error_text(&policy("primary_backup")).ends_with("expected \"primary-backup\""));
    }

    #[test]
    fn rabbitmqs_keys_are_accepted_and_ineffective_ones_are_reported() {
        let text = "[[policy]]\nname = \"a\"\npattern = \"^(?!amq\\\\.)\"\napply-to = \"quorum_queues\"\n\
                    definition = { queue-mode = \"lazy\", delivery-limit = 5 }\n";
        let file = parse(Path::new("p.toml"), text.to_owned()).unwrap();
        assert_eq!(file.policies[0].apply_to, ApplyTo::QuorumQueues);
        assert_eq!(file.notes.len(), 1);
        assert!(file.notes[0].starts_with("policy \"a\": `queue-mode` has no effect: "), "{:?}", file.notes);
    }
}
