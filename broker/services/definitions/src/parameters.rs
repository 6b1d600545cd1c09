//! Runtime parameters of virtual hosts, such as shovels and federation upstreams.

use serde_json::{Map, Value, json};
use warren_broker::authorization::owned::Owned;
use warren_broker::catalog::vhosts;
use warren_catalog::links::SHOVEL_POSITION;
use warren_catalog::{State, pause, standby};
use warren_service::globals;

use crate::{limits, policies};

/// The component under which RabbitMQ lists the limits of virtual hosts.
pub const VHOST_LIMITS: &str = "vhost-limits";

fn row(component: &str, vhost: &str, name: &str, value: &Value) -> Value {
    json!({"component": component, "vhost": vhost, "name": name, "value": value})
}

/// Adds the positions of shovels in their streams to exported definitions. They belong with the messages of a backup, and
/// precede the shovels so that those find them when they start.
pub fn attach_shovel_positions(catalog: &State, definitions: &mut Value) {
    let Some(rows) = definitions["parameters"].as_array_mut() else { return };
    for (key, stored) in catalog.parameters().of(SHOVEL_POSITION) {
        rows.insert(0, row(&key.component, &key.vhost, &key.name, &Owned::parse(stored).value));
    }
}

/// The parameters that RabbitMQ shows. Limits and operator policies are among them, other
/// policies are not. Those of links have the additional field `owner`.
pub fn all(catalog: &State) -> Vec<Value> {
    let hidden = [
        globals::COMPONENT,
        standby::COMPONENT,
        vhosts::COMPONENT,
        policies::COMPONENT,
        policies::OPERATORS,
        pause::COMPONENT,
        SHOVEL_POSITION,
    ];
    let kept = catalog.parameters().iter().filter(|(key, _)| !hidden.contains(&key.component.as_str()));
    let parsed = kept.map(|(key, stored)| {
        let Owned { owner, value } = Owned::parse(stored);
        let mut row = row(&key.component, &key.vhost, &key.name, &value);
        if let Some(owner) = owner {
            row["owner"] = json!(owner);
        }
        row
    });
    let limits = catalog.vhosts().map(|(name, vhost)| (name, limits::of_vhost(&vhost.limits)));
    let limits = limits.filter(|(_, limits)| !limits.is_empty());
    let limits = limits.map(|(vhost, limits)| row(VHOST_LIMITS, vhost, "limits", &json!(limits)));
    let policies = policies::rows(catalog, true).into_iter().map(|policy| {
        let value: Map<String, Value> = ["pattern", "definition", "priority", "apply-to"]
            .map(|key| (key.to_owned(), policy[key].clone()))
            .into_iter()
            .collect();
        let text = |key: &str| policy[key].as_str().unwrap_or_default().to_owned();
        row(policies::OPERATORS, &text("vhost"), &text("name"), &Value::Object(value))
    });
    let mut rows: Vec<Value> = parsed.chain(limits).chain(policies).collect();
    rows.sort_by_key(|row| ["component", "vhost", "name"].map(|key| row[key].as_str().unwrap_or_default().to_owned()));
    rows
}
