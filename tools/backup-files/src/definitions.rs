//! Which definitions belong to a backup, and which of them a cluster lacks.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use warren_http_client::model::NATIVE_POLICY;

use super::manifest::Scope;
use super::topics;

/// The fields that identify each kind of definition.
const KEYS: [(&str, &[&str]); 9] = [
    ("vhosts", &["name"]),
    ("users", &["name"]),
    ("permissions", &["user", "vhost"]),
    ("topic_permissions", &["user", "vhost", "exchange"]),
    ("global_parameters", &["name"]),
    ("policies", &["vhost", "name"]),
    ("parameters", &["component", "vhost", "name"]),
    ("exchanges", &["vhost", "name"]),
    ("queues", &["vhost", "name"]),
];

/// The kinds of definitions that can be changed in place, each with its noun.
const CHANGEABLE: [(&str, &str); 3] = [("users", "user"), ("policies", "policy"), ("parameters", "parameter")];

/// The definitions that belong to this scope. Users, and what they may do, belong to the cluster.
pub(super) fn within(mut all: Value, scope: &Scope) -> Value {
    let Some(vhost) = &scope.vhost else { return all };
    let queue = scope.queue.as_ref();
    let orders = topics::orders(&all);
    let partitions = queue.into_iter().flat_map(|name| topics::streams_of(&all, vhost, name));
    let queues: BTreeSet<String> = partitions.map(str::to_owned).chain(queue.cloned()).collect();
    let is_selected = |name: &Value| name.as_str().is_some_and(|name| queues.contains(name));
    let is_bound = |row: &Value| is_selected(&row["destination"]) && row["destination_type"] == "queue";
    let bindings =
        all["bindings"].as_array().into_iter().flatten().filter(|row| row["vhost"] == **vhost && is_bound(row));
    let sources: BTreeSet<String> = bindings.filter_map(|row| row["source"].as_str().map(str::to_owned)).collect();
    for (kind, rows) in all.as_object_mut().into_iter().flatten() {
        let Value::Array(rows) = rows else { continue };
        rows.retain(|row| match (kind.as_str(), queue) {
            ("vhosts", _) => row["name"] == **vhost,
            ("users" | "permissions" | "topic_permissions" | "global_parameters", _) => false,
            _ if row["vhost"] != **vhost => false,
            (_, None) => true,
            ("queues", Some(_)) => is_selected(&row["name"]),
            ("bindings", Some(_)) => is_bound(row),
            ("exchanges", Some(_)) => row["name"].as_str().is_some_and(|name| sources.contains(name)),
            _ => false,
        });
    }
    topics::list_omitted(&mut all, orders);
    all
}

/// The definitions that `there` lacks, and the names of those that differ there.
pub(super) fn lacking(mut all: Value, there: &Value) -> (Value, Vec<String>) {
    let mut lacking = Map::new();
    let mut differ = Vec::new();
    for (kind, keys) in KEYS {
        let key = |row: &Value| keys.iter().map(|key| row[*key].to_string()).collect::<Vec<_>>();
        let known: BTreeMap<Vec<String>, &Value> =
            there[kind].as_array().into_iter().flatten().map(|row| (key(row), row)).collect();
        let mut new = Vec::new();
        let says = CHANGEABLE.iter().find(|(changeable, _)| *changeable == kind);
        for row in all[kind].as_array().into_iter().flatten() {
            match (known.get(&key(row)), says) {
                (None, _) => new.push(row.clone()),
                (Some(known), Some((_, says))) if exported(known) != exported(row) => {
                    differ.push(format!("{says} {}", row["name"]))
                }
                _ => {}
            }
        }
        lacking.insert(kind.to_owned(), new.into());
    }
    // Binding the same again changes nothing.
    lacking.insert("bindings".to_owned(), all["bindings"].take());
    // It marks the definitions as Warren's own, whose queue types and patterns are imported unchanged.
    lacking.extend(all.get("explanation").map(|text| ("explanation".to_owned(), text.clone())));
    (lacking.into(), differ)
}

/// Warnings about the archiving policies that the cluster lacks, and that the restore of a single queue leaves out.
pub(super) fn omitted_archiving(all: &Value, there: &Value, scope: &Scope) -> Vec<String> {
    let Some(vhost) = scope.vhost.as_ref().filter(|_| scope.queue.is_some()) else { return Vec::new() };
    let names = |definitions: &Value| -> BTreeSet<String> {
        let rows = definitions["policies"].as_array().into_iter().flatten();
        let archiving = rows.filter(|row| row["vhost"] == **vhost && row["definition"]["archive"] == true);
        archiving.map(|row| row["name"].to_string()).collect()
    };
    let warning = |name| format!("warning: --queue does not restore policy {name}, so the queue may not be archived");
    names(all).difference(&names(there)).map(warning).collect()
}

/// A row as all releases export it: without the native form of a policy.
fn exported(row: &Value) -> Value {
    let mut row = row.clone();
    // An operator policy is the value of a parameter.
    for policy in ["", "/value"] {
        row.pointer_mut(policy).and_then(Value::as_object_mut).map(|policy| policy.remove(NATIVE_POLICY));
    }
    row
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_single_queue_warns_of_an_archiving_policy_that_the_cluster_lacks() {
        let all = json!({"policies": [
            {"vhost": "/", "name": "a", "definition": {"archive": true}},
            {"vhost": "/", "name": "b", "definition": {}},
        ]});
        let queue = Scope::new(None, Some(&"q".to_owned()));
        assert_eq!(omitted_archiving(&all, &Value::Null, &queue).len(), 1);
        assert_eq!(omitted_archiving(&all, &all, &queue).len(), 0);
        assert_eq!(omitted_archiving(&all, &Value::Null, &Scope::default()).len(), 0);
    }

    #[test]
    fn a_queue_comes_with_its_bindings_and_their_exchanges() {
        let bound = |source: &str, destination: &str, vhost: &str| json!({"source": source, "destination": destination, "destination_type": "queue", "vhost": vhost});
        let named = |name: &str, vhost: &str| json!({"name": name, "vhost": vhost});
        let all = json!({
            "rabbit_version": "3", "users": [{"name": "u"}], "vhosts": [{"name": "/"}, {"name": "v"}],
            "queues": [named("q", "/"), named("q", "v"), named("r", "/")], "policies": [named("p", "/")],
            "exchanges": [named("x", "/"), named("y", "/")],
            "bindings": [bound("x", "q", "/"), bound("y", "r", "/"), bound("y", "q", "v")],
        });
        let scope = |queue: Option<&str>| Scope { vhost: Some("/".to_owned()), queue: queue.map(str::to_owned) };
        let of = |scope: &Scope, kind: &str| within(all.clone(), scope)[kind].as_array().map_or(0, Vec::len);
        let kinds = ["users", "vhosts", "queues", "policies", "exchanges", "bindings"];
        assert_eq!(kinds.map(|kind| of(&Scope::default(), kind)), [1, 2, 3, 1, 2, 3]);
        assert_eq!(kinds.map(|kind| of(&scope(None), kind)), [0, 1, 2, 1, 2, 2]);
        assert_eq!(kinds.map(|kind| of(&scope(Some("q")), kind)), [0, 1, 1, 0, 1, 1]);
        assert_eq!(within(all.clone(), &scope(Some("q")))["exchanges"][0]["name"], "x");
    }

    #[test]
    fn only_missing_objects_are_created() {
        let user = |name: &str, hash: &str| json!({"name": name, "password_hash": hash});
        let queue = |vhost: &str| json!({"name": "q", "vhost": vhost, "durable": true});
        let saved =
            json!({"users": [user("a", "1"), user("b", "1")], "queues": [queue("/"), queue("v")], "bindings": [1]});
        let there = json!({"users": [user("a", "2")], "queues": [queue("/")]});
        let (lacking, differ) = lacking(saved, &there);
        assert_eq!((&lacking["users"], &lacking["queues"]), (&json!([user("b", "1")]), &json!([queue("v")])));
        assert_eq!((&lacking["bindings"], differ), (&json!([1]), vec!["user \"a\"".to_owned()]));
    }
}
