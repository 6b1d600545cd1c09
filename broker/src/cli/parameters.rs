//! `warren parameters`: runtime parameters of the broker's components, as in
//! `rabbitmqctl set_parameter`.

use std::process::ExitCode;

use clap::Subcommand;
use serde_json::Value;
use warren_http_client::model::{ParameterRow, ParameterValue};

use super::client::{Client, Target, encode, text_or_file};
use super::error::ValueError;
use super::removal::{Consent, Item};
use super::{CliError, output};

/// What to do with runtime parameters.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create or update a parameter.
    Set {
        #[command(flatten)]
        which: Which,
        /// The value as JSON; `@FILE` reads it from a file.
        #[arg(value_parser = json)]
        value: Value,
        #[command(flatten)]
        target: Target,
    },
    /// List parameters. Their URIs may contain passwords.
    List {
        /// List this component only.
        component: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Delete a parameter.
    #[command(alias = "clear")]
    Delete {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        consent: Consent,
    },
}

/// Which parameter.
#[derive(Debug, clap::Args)]
struct Which {
    /// The component: shovel, federation-upstream or federation-upstream-set.
    component: String,
    /// The parameter's name.
    name: String,
    /// The virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
}

fn json(argument: &str) -> Result<Value, ValueError> {
    Ok(serde_json::from_str(&text_or_file(argument)?)?)
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    match &args.action {
        Action::Set { which, value, target } => {
            set(target, &which.component, &which.vhost, &which.name, value)?;
            output::say(&format!("{} {} is set", which.component, which.name))?;
        }
        Action::List { component, target } => {
            let path = component.as_ref().map_or_else(String::new, |component| format!("/{}", encode(component)));
            let rows: Vec<ParameterRow> = Client::new(target).get(&format!("/api/parameters{path}"), &[])?;
            output::show(rows, |rows| {
                let rows = rows.into_iter().map(|row| [row.component, row.vhost, row.name, row.value.to_string()]);
                output::table(["component", "vhost", "name", "value"], rows)
            })?;
        }
        Action::Delete { which, target, consent } => {
            delete(target, *consent, &which.component, &which.vhost, &which.name)?;
            output::say(&format!("{} {} is deleted", which.component, which.name))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn path(component: &str, vhost: &str, name: &str) -> String {
    format!("/api/parameters/{}/{}/{}", encode(component), encode(vhost), encode(name))
}

pub(super) fn set(target: &Target, component: &str, vhost: &str, name: &str, value: &Value) -> Result<(), CliError> {
    let body = ParameterValue { value: value.clone() };
    Ok(Client::new(target).put::<()>(&path(component, vhost, name), &body)?)
}

pub(super) fn delete(
    target: &Target,
    consent: Consent,
    component: &str,
    vhost: &str,
    name: &str,
) -> Result<(), CliError> {
    let client = Client::new(target);
    let path = path(component, vhost, name);
    let removal = consent.review_at(&client, &path, &Item::in_vhost(component, name, vhost))?;
    client.delete::<()>(&path, &[])?;
    removal.report()
}

/// Sets a key of a JSON object, unless `value` is `None`.
pub(super) fn put<T: Into<Value>>(object: &mut serde_json::Map<String, Value>, key: &str, value: Option<T>) {
    if let Some(value) = value {
        object.insert(key.to_owned(), value.into());
    }
}
