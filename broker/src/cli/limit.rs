//! `warren vhost limit` and `warren user limit`, which differ only in what can be limited.

use std::collections::BTreeMap;

use clap::Subcommand;
use warren_http_client::model::LimitsRow;

use super::client::{Client, encode};
use super::removal::{Consent, Item};
use super::{CliError, output};

/// What to do with the limits of one virtual host or user.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum Limit {
    /// Set limits. Limits that are not named are unchanged.
    Set {
        /// The name of the user or virtual host.
        name: String,
        /// The limits as JSON, such as `{"max-connections": 100}`. A negative number removes a limit.
        definition: String,
    },
    /// Show the limits, and the current use of those that form the quota.
    Show {
        /// The name of the user or virtual host.
        name: String,
    },
    /// Remove all limits.
    #[command(alias = "clear")]
    Delete {
        /// The name of the user or virtual host.
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

impl Limit {
    /// Sends the request; `place` is the API's path for these limits.
    pub(super) fn carry_out(&self, client: &Client, place: &str) -> Result<(), CliError> {
        match self {
            Self::Set { name, definition } => {
                let definition: BTreeMap<String, i64> = serde_json::from_str(definition).map_err(|error| {
                    CliError::Usage(format!("expected limits such as {{\"max-connections\": 100}}: {error}"))
                })?;
                client.put::<()>(&format!("{place}/{}", encode(name)), &definition)?;
                output::say(&format!("limits of {name} are set"))
            }
            Self::Show { name } => {
                let rows: Vec<LimitsRow> = client.get(&format!("{place}/{}", encode(name)), &[])?;
                output::show(rows.into_iter().next().unwrap_or_default(), |LimitsRow { value, usage }| {
                    let used = |name: &str| usage.get(name).map(u64::to_string).unwrap_or_default();
                    let rows = value.iter().map(|(name, limit)| [name.clone(), limit.to_string(), used(name)]);
                    output::table(["limit", "value", "used"], rows)
                })
            }
            Self::Delete { name, consent } => {
                let path = format!("{place}/{}", encode(name));
                let removal = consent.review(|| {
                    let limits = client.get::<Vec<LimitsRow>>(&path, &[])?.into_iter().flat_map(|row| row.value);
                    Ok(limits.map(|(limit, value)| Item::new(format!("limit {limit} = {value} of '{name}'"))).collect())
                })?;
                client.delete::<()>(&path, &[])?;
                removal.report()?;
                output::say(&format!("{name} has no limits"))
            }
        }
    }
}

/// Formats limits for people.
pub(super) fn shown(limits: &BTreeMap<String, u64>) -> String {
    let limits: Vec<String> = limits.iter().map(|(name, limit)| format!("{name} {limit}")).collect();
    output::names(&limits)
}
