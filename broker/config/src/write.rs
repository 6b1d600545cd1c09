//! Writes a configuration as TOML.

use toml::ser::Error;
use toml::{Table, Value};

use crate::Config;

impl Config {
    /// The options that differ from the defaults, including secrets. Loading the text yields this configuration
    /// again, provided that its paths are absolute.
    ///
    /// # Errors
    /// A value has no TOML form, such as a path that is not UTF-8.
    pub fn to_minimal_toml(&self) -> Result<String, Error> {
        let mut table = Table::try_from(self)?;
        subtract(&mut table, &Table::try_from(Self::default())?);
        toml::to_string(&table)
    }

    /// All options, with a placeholder for each password and secret.
    ///
    /// # Errors
    /// See [`Self::to_minimal_toml`].
    pub fn to_redacted_toml(&self) -> Result<String, Error> {
        let mut config = self.clone();
        config.hide_backend_secrets();
        let mut document = toml::to_string(&config)?.parse().map_err(<Error as serde::ser::Error>::custom)?;
        toml_edit::visit_mut::visit_document_mut(&mut Redact, &mut document);
        Ok(document.to_string())
    }
}

fn subtract(table: &mut Table, defaults: &Table) {
    table.retain(|key, value| match (value, defaults.get(key)) {
        (Value::Table(inner), Some(Value::Table(defaults))) => {
            subtract(inner, defaults);
            !inner.is_empty()
        }
        (value, default) => Some(&*value) != default,
    });
}

/// Hides the values of all options whose name ends in `password` or `secret`.
struct Redact;

impl toml_edit::visit_mut::VisitMut for Redact {
    fn visit_table_like_kv_mut(&mut self, key: toml_edit::KeyMut<'_>, item: &mut toml_edit::Item) {
        if item.is_str() && ["password", "secret"].iter().any(|word| key.get().ends_with(word)) {
            *item = toml_edit::value("(not shown)");
        } else {
            self.visit_item_mut(item);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_written_only_in_the_minimal_form() {
        let mut config = Config::default();
        assert_eq!(config.to_minimal_toml().unwrap(), "");
        config.cluster.secret = Some("hidden".into());
        config.users.anonymous_password = "hidden".into();
        let expected = "[cluster]\nsecret = \"hidden\"\n\n[users]\nanonymous-password = \"hidden\"\n";
        assert_eq!(config.to_minimal_toml().unwrap(), expected);
        let shown = config.to_redacted_toml().unwrap();
        assert!(!shown.contains("hidden") && shown.contains("default-password = \"(not shown)\""), "{shown}");
        assert!(shown.contains("allow-weak-secret = false"), "{shown}");
    }
}
