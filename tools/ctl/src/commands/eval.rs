//! `eval`, for the fixed expressions that provisioning tools use to ask about a node. Warren interprets no Erlang.

use serde_json::{Value, json};

use super::health::alarms;
use super::users::log_in;
use crate::command::{Command, Needs, command};
use crate::context::Context;
use crate::error::{Error, Result};

pub(super) const COMMANDS: &[Command] = &[
    command("eval [<expression>]", "Answers one of the expressions in the manual", |c| match c.arguments.optional(0) {
        Some(expression) => eval(c, expression),
        None => eval(c, &std::io::read_to_string(std::io::stdin()).map_err(|error| Error::Data(error.to_string()))?),
    })
    .needs(Needs::Process),
    command("eval_file <file>", "Like eval, for the expression in a file", |c| {
        let file = c.arguments.at(0);
        eval(c, &std::fs::read_to_string(file).map_err(|error| Error::Data(format!("Cannot read {file}: {error}")))?)
    })
    .needs(Needs::Process),
];

/// The health check that Docker's sample images have, without whitespace.
const HEALTH_CHECK: &str = "{true,rabbit_app_booted_and_running}={rabbit:is_booted(node()),rabbit_app_booted_and_running},\
    {[],no_alarms}={rabbit:alarms(),no_alarms},[]/=rabbit_networking:active_listeners(),rabbitmq_node_is_healthy";

/// Parts of unsupported expressions, and the alternative.
const ALTERNATIVES: [(&str, &str); 6] = [
    ("rabbit_alarm:", "Raise an alarm with set_vm_memory_high_watermark or set_disk_free_limit."),
    ("clear_pem_cache", "Listeners load changed certificate files automatically."),
    ("application:set_env", "Change the configuration, and restart the node."),
    ("application:get_env", "Use `rabbitmqctl environment`."),
    ("rabbit_federation_status:", "Use `rabbitmqctl federation_status`."),
    ("rabbit_shovel_status:", "Use `rabbitmqctl shovel_status`."),
];

/// A result.
#[derive(Debug)]
enum Term {
    Atom(String),
    Atoms(Vec<String>),
    Number(u64),
    Text(String),
    Binary(String),
    Tuple(Vec<Term>),
}

impl Term {
    fn atom(name: impl ToString) -> Self {
        Self::Atom(name.to_string())
    }

    fn erlang(&self) -> String {
        let join = |items: Vec<String>| items.join(",");
        match self {
            Self::Atom(name) => {
                let is_plain = name.starts_with(|c: char| c.is_ascii_lowercase())
                    && name.chars().all(|c| c.is_ascii_alphanumeric() || "_@".contains(c));
                if is_plain { name.clone() } else { format!("'{}'", name.escape_debug()) }
            }
            Self::Atoms(names) => format!("[{}]", join(names.iter().map(|name| Self::atom(name).erlang()).collect())),
            Self::Number(number) => number.to_string(),
            Self::Text(text) => json!(text).to_string(),
            Self::Binary(text) => format!("<<{}>>", json!(text)),
            Self::Tuple(items) => format!("{{{}}}", join(items.iter().map(Self::erlang).collect())),
        }
    }

    fn json(&self) -> Value {
        match self {
            Self::Atom(name) => name.parse().map_or_else(|_| json!(name), Value::Bool),
            Self::Atoms(names) => json!(names),
            Self::Number(number) => json!(number),
            Self::Text(text) | Self::Binary(text) => json!(text),
            Self::Tuple(items) => items.iter().map(Self::json).collect(),
        }
    }
}

/// Removes the whitespace and the final dot, and replaces each string by `$`. Also returns the strings.
fn normalize(expression: &str) -> Option<(String, Vec<String>)> {
    let mut shape = String::new();
    let mut strings = Vec::new();
    let mut chars = expression.chars();
    while let Some(next) = chars.next() {
        if next == '"' {
            let mut text = String::new();
            loop {
                text.push(match chars.next()? {
                    '"' => break,
                    // Other escape sequences would have to be decoded.
                    '\\' => chars.next().filter(|escaped| !escaped.is_ascii_alphanumeric() && *escaped != '^')?,
                    other => other,
                });
            }
            strings.push(text);
            shape.push('$');
        } else if !next.is_whitespace() {
            shape.push(next);
        }
    }
    Some((shape.strip_suffix('.')?.to_owned(), strings))
}

fn eval(context: &Context, expression: &str) -> Result {
    let value = normalize(expression).map(|(shape, strings)| value(context, &shape, &strings));
    let Some(value) = value.transpose()?.flatten() else {
        // The expression is not repeated, because it may contain a password.
        let alternative = ALTERNATIVES.iter().find(|(part, _)| expression.contains(part));
        let alternative = alternative.map_or("Use the other commands or the HTTP API.", |(_, text)| text);
        return Err(Error::Failed(format!(
            "This node is Warren, which has no Erlang runtime and answers only a few fixed expressions. {alternative}"
        )));
    };
    context.document(&value.erlang(), &json!({"result": "ok", "value": value.json()}))
}

/// The value of a normalized expression; `None` if it is not supported.
fn value(context: &Context, shape: &str, strings: &[String]) -> Result<Option<Term>> {
    if let Some(list) = shape.strip_prefix("length(").and_then(|rest| rest.strip_suffix(')')) {
        return Ok(nodes(context, list).map(|nodes| Term::Number(nodes.len() as u64)));
    }
    let status = &context.status;
    let is_running = status.not_serving.is_none();
    Ok(Some(match (shape, strings) {
        ("node()", _) => Term::atom(&status.name),
        (
            "rabbit:is_running()"
            | "rabbit:is_running(node())"
            | "rabbit:is_booted()"
            | "rabbit:is_booted(node())"
            | "rabbit_nodes:is_running(node(),rabbit)"
            | "lists:keymember(rabbit,1,application:which_applications())",
            _,
        ) => Term::atom(is_running),
        ("rabbit_mnesia:is_clustered()" | "rabbit_db_cluster:is_clustered()", _) => Term::atom(status.nodes.len() > 1),
        ("rabbit_nodes:reached_target_cluster_size()", _) => {
            Term::atom(!status.nodes.is_empty() && status.nodes.len() >= context.node.settings()?.expected_nodes)
        }
        ("rabbit_nodes:cluster_name()", _) => Term::Binary(status.cluster.clone()),
        ("rabbit:data_dir()" | "rabbit_mnesia:dir()" | "mnesia:system_info(directory)", _) => {
            Term::Text(status.data.display().to_string())
        }
        ("rabbit_disk_monitor:get_disk_free_limit()", _) => Term::Number(status.resources.disk_free_limit),
        ("vm_memory_monitor:get_memory_limit()", _) => Term::Number(status.resources.memory_limit),
        // There is no directory of plugins.
        ("application:get_env(rabbit,plugins_dir)", _) => Term::atom("undefined"),
        (HEALTH_CHECK, _) if is_running && alarms(context, false).is_empty() => Term::atom("rabbitmq_node_is_healthy"),
        (HEALTH_CHECK, _) => {
            return Err(Error::Unavailable("The node does not serve clients, or an alarm is in effect".to_owned()));
        }
        (
            "rabbit_access_control:check_user_pass_login(list_to_binary($),list_to_binary($))"
            | "rabbit_access_control:check_user_pass_login(<<$>>,<<$>>)",
            [user, password],
        ) => {
            let verdict = if log_in(context, user, password)?.is_ok() { "ok" } else { "refused" };
            Term::Tuple(vec![Term::atom(verdict), Term::Binary(user.clone())])
        }
        _ => return Ok(nodes(context, shape).map(Term::Atoms)),
    }))
}

/// The value of an expression that lists nodes.
fn nodes(context: &Context, shape: &str) -> Option<Vec<String>> {
    let (needs_alive, has_own) = match shape {
        "nodes()" => (true, false),
        "rabbit_nodes:list_running()" | "rabbit_nodes:all_running()" | "rabbit_mnesia:cluster_nodes(running)" => {
            (true, true)
        }
        "rabbit_nodes:list_members()" | "rabbit_nodes:all()" | "rabbit_mnesia:cluster_nodes(all)" => (false, true),
        _ => return None,
    };
    let nodes = context.status.nodes.iter().filter(|node| node.alive || !needs_alive).map(|node| node.name.clone());
    let mut names: Vec<String> = nodes.filter(|name| has_own || *name != context.status.name).collect();
    names.sort();
    Some(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_separated_from_the_shape() {
        let strings = vec!["a b".to_owned(), "\".".to_owned()];
        assert_eq!(normalize(r#" f( "a b", <<"\".">> ). "#), Some(("f($,<<$>>)".to_owned(), strings)));
        for invalid in ["node()", r#"f("a)."#, r#"f("\n")."#] {
            assert_eq!(normalize(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn atoms_are_quoted_where_erlang_quotes_them() {
        let names = ["rabbit@a", "rabbit@a-1", "Node"].map(str::to_owned).to_vec();
        assert_eq!(Term::Atoms(names).erlang(), "[rabbit@a,'rabbit@a-1','Node']");
    }
}
