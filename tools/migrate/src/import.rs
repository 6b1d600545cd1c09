//! Imports definitions through the cluster's management API: first what messages need, and last the
//! limits, which might otherwise stop the migration itself.

use serde_json::{Value, json};
use warren_http_client::model::{Imported, Remark, UserRow};
use warren_http_client::{Client, ClientError, encode};

use super::{MigrateError, Problems};

/// The component of RabbitMQ's parameters that holds limits of virtual hosts.
const VHOST_LIMITS: &str = "vhost-limits";

/// Imports definitions as an administrator.
#[derive(Debug)]
pub struct Import<'a> {
    /// The cluster's management API.
    pub client: &'a Client,
    /// The administrator. This user gets all permissions in every virtual host, to fill its queues.
    pub administrator: &'a str,
    /// The definitions that RabbitMQ exported.
    pub definitions: &'a Value,
}

/// The limits that RabbitMQ has for a user.
struct UserLimits {
    user: String,
    limits: Value,
    /// Their name, if this cluster has another value for one of them.
    overwritten: Option<String>,
}

impl Import<'_> {
    fn rows(&self, kind: &str) -> Vec<Value> {
        self.definitions[kind].as_array().cloned().unwrap_or_default()
    }

    /// Names the existing objects that the migration would overwrite, and changes nothing.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub fn would_overwrite(&self) -> Result<Vec<String>, MigrateError> {
        let mut all = self.objects()?;
        let mut parameters = self.parameters();
        parameters["parameters"] = self.rows("parameters").into();
        for (kind, rows) in parameters.as_object().into_iter().flatten() {
            all[kind] = rows.clone();
        }
        let trial: Imported = self.client.post("/api/definitions?check=true", &all)?;
        let limits = self.user_limits()?.into_iter().filter_map(|limits| limits.overwritten);
        Ok(trial.overwritten.into_iter().chain(limits).collect())
    }

    /// Creates virtual hosts, users, exchanges, queues and bindings, and sets permissions and the metadata of virtual
    /// hosts. The result's notes are about definitions that have another meaning in Warren.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub fn create_objects(&self, problems: &mut Problems) -> Result<Imported, MigrateError> {
        self.import(&self.objects()?, problems)
    }

    fn objects(&self) -> Result<Value, MigrateError> {
        let known: Vec<UserRow> = self.client.get("/api/users", &[])?;
        let mut users = self.rows("users");
        // Existing users stay as they are, above all the one that runs the migration.
        users.retain(|user| !known.iter().any(|known| user["name"] == known.name.as_str()));
        users.iter_mut().filter_map(Value::as_object_mut).for_each(|user| drop(user.remove("limits")));
        let mut permissions = self.rows("permissions");
        // The migration needs full access to these virtual hosts, whatever the source grants a user of the same name.
        let migrated = self.rows("vhosts");
        permissions.retain(|row| {
            row["user"] != self.administrator || migrated.iter().all(|vhost| vhost["name"] != row["vhost"])
        });
        permissions.extend(migrated.iter().map(|vhost| {
            let all = ".*";
            json!({"user": self.administrator, "vhost": vhost["name"], "configure": all, "write": all, "read": all})
        }));
        let [vhosts, exchanges, queues, bindings] =
            ["vhosts", "exchanges", "queues", "bindings"].map(|it| self.rows(it));
        Ok(json!({
            "vhosts": vhosts, "users": users, "permissions": permissions, "exchanges": exchanges, "queues": queues,
            "bindings": bindings,
        }))
    }

    /// Sets parameters, operator policies and topic permissions. These may take effect immediately, so
    /// exchanges and queues must exist before.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub fn set_parameters(&self, problems: &mut Problems) -> Result<Imported, MigrateError> {
        self.import(&self.parameters(), problems)
    }

    fn parameters(&self) -> Value {
        let mut parameters = self.rows("parameters");
        parameters.retain(|parameter| parameter["component"] != VHOST_LIMITS);
        let [topics, mut globals] = ["topic_permissions", "global_parameters"].map(|it| self.rows(it));
        // Both clusters run side by side, and federation tells clusters apart by their names.
        globals.retain(|global| global["name"] != "cluster_name");
        for operator_policy in parameters.iter_mut().filter(|row| row["component"] == "operator_policy") {
            if let Some(policy) = operator_policy["value"].as_object_mut() {
                policy.insert("matching".to_owned(), "rabbitmq".into());
            }
        }
        json!({"topic_permissions": topics, "global_parameters": globals, "parameters": parameters})
    }

    /// Sets limits of virtual hosts and users, and names those that it has overwritten.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub fn set_limits(&self, problems: &mut Problems) -> Result<Vec<String>, MigrateError> {
        let mut parameters = self.rows("parameters");
        parameters.retain(|parameter| parameter["component"] == VHOST_LIMITS);
        let mut names = self.import(&json!({ "parameters": parameters }), problems)?.overwritten;
        for UserLimits { user, limits, overwritten } in self.user_limits()? {
            match self.client.put::<()>(&format!("/api/user-limits/{}", encode(&user)), &limits) {
                Ok(()) => names.extend(overwritten),
                Err(ClientError::Refused { reason, .. }) => problems.add(format!("limits of user '{user}': {reason}")),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(names)
    }

    fn user_limits(&self) -> Result<Vec<UserLimits>, MigrateError> {
        let existing: Vec<Value> = self.client.get("/api/user-limits", &[])?;
        let of_user = |row: &Value| {
            let user = row["name"].as_str()?;
            let limits = &row["limits"];
            let wanted = limits.as_object().filter(|limits| !limits.is_empty())?;
            let current = existing.iter().find(|it| it["user"] == user).map_or(&Value::Null, |it| &it["value"]);
            let is_replaced = wanted.iter().any(|(name, new)| current.get(name).is_some_and(|old| old != new));
            let overwritten = is_replaced.then(|| format!("limits of user '{user}'"));
            Some(UserLimits { user: user.to_owned(), limits: limits.clone(), overwritten })
        };
        Ok(self.rows("users").iter().filter_map(of_user).collect())
    }

    /// Imports all valid definitions, and adds each error and warning to `problems`.
    fn import(&self, definitions: &Value, problems: &mut Problems) -> Result<Imported, MigrateError> {
        let mut result: Imported = self.client.post("/api/definitions?skip_mistakes=true", definitions)?;
        // Paths have indexes into this request, which the user does not see; names are clearer.
        let named = |remark: &mut Remark| {
            let pointer = format!("/{}/name", remark.path.replace('[', "/").replace(']', ""));
            if let Some(name) = definitions.pointer(&pointer).and_then(Value::as_str) {
                remark.path = format!("{} '{name}'", remark.path.split('[').next().unwrap_or_default());
            }
        };
        result.mistakes.append(&mut result.warnings);
        result.mistakes.iter_mut().chain(&mut result.notes).for_each(named);
        result.mistakes.iter().for_each(|mistake| problems.add(format!("{}: {}", mistake.path, mistake.says)));
        Ok(result)
    }
}
