//! `warren user`: manages users, their tags and their limits.

use std::io::{IsTerminal, Read, stdin};
use std::process::ExitCode;

use clap::Subcommand;
use warren_config::Secret;
use warren_http_client::model::{PutUser, UserRow};

use super::client::{Ask, Client, encode, secret_file};
use super::limit::Limit;
use super::removal::{Consent, Item, field, rows};
use super::{CliError, limit, output};

/// What to do with users.
pub(super) type Args = Ask<Action>;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// Create a user.
    Add {
        /// The user's name.
        name: String,
        #[command(flatten)]
        password: NewPassword,
        /// Tags such as administrator or monitoring.
        #[arg(long, value_delimiter = ',')]
        tags: Vec<String>,
    },
    /// Change a user's password.
    #[command(alias = "passwd")]
    Password {
        /// The user's name.
        name: String,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Replace a user's tags. Without tags, removes all of them.
    Tags {
        /// The user's name.
        name: String,
        /// Tags such as administrator, monitoring, policymaker or management.
        #[arg(value_delimiter = ',', value_name = "TAG")]
        tags: Vec<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Delete a user and close the user's connections.
    Delete {
        /// The user's name.
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Limit a user's connections and channels (max-connections, max-channels), or set a quota (max-publish-rate,
    /// max-publish-byte-rate).
    Limit {
        #[command(subcommand)]
        limit: Limit,
    },
    /// List users with their tags, permissions and limits.
    List,
}

/// Where a new password is. It is not among the arguments if others may use this machine, since they
/// can see those.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct NewPassword {
    /// The password. If omitted, it is prompted for; `-`, or the absence of a terminal, reads standard input.
    new_password: Option<Secret>,
    /// Read the password from a file.
    #[arg(long, value_name = "FILE", value_parser = secret_file, conflicts_with = "new_password")]
    new_password_file: Option<Secret>,
}

impl NewPassword {
    fn get(&self) -> Result<Secret, CliError> {
        let unreadable = |error| CliError::Failed(format!("cannot read the password: {error}"));
        let source = self.new_password_file.as_ref().or(self.new_password.as_ref());
        let password = match source.map(Secret::expose) {
            None if stdin().is_terminal() => {
                let ask = |prompt| rpassword::prompt_password(prompt).map_err(unreadable);
                let first = ask("New password: ")?;
                if ask("Repeat the password: ")? != first {
                    return Err(CliError::Usage("the passwords do not match".to_owned()));
                }
                Secret::of_input(first)
            }
            None | Some("-") => {
                let mut text = String::new();
                stdin().read_to_string(&mut text).map_err(unreadable)?;
                Secret::of_input(text)
            }
            Some("") => None,
            Some(password) => Some(password.into()),
        };
        let empty = "the password is empty, which would let anyone log in. Is a shell variable unset?";
        password.ok_or_else(|| CliError::Usage(empty.to_owned()))
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = args.client();
    match &args.action {
        Action::Add { name, password, tags } => {
            let user = PutUser {
                password: Some(password.get()?),
                password_hash: None,
                tags: Some(tags.clone()),
                create: true,
            };
            client.put::<()>(&path(name), &user)?;
            output::say(&format!(
                "user {name} is created; run `warren permissions set {name}` to grant access to a virtual host"
            ))?;
        }
        Action::Password { name, password } => {
            let user = PutUser { password: Some(password.get()?), password_hash: None, tags: None, create: false };
            client.put::<()>(&path(name), &user)?;
            output::say(&format!("the password of user {name} is changed"))?;
        }
        Action::Tags { name, tags, consent } => {
            let tags: Vec<String> = tags.iter().filter(|tag| !tag.is_empty()).cloned().collect();
            let removal = consent.review(|| {
                let known: UserRow = client.get(&path(name), &[])?;
                let lost = known.tags.iter().filter(|tag| !tags.contains(tag));
                Ok(lost.map(|tag| Item::new(format!("tag '{tag}' of user '{name}'"))).collect())
            })?;
            let user = PutUser { password: None, password_hash: None, tags: Some(tags.clone()), create: false };
            client.put::<()>(&path(name), &user)?;
            removal.report()?;
            output::say(&format!("tags of user {name}: {}", output::names(&tags)))?;
        }
        Action::Delete { name, consent } => {
            let removal = consent.review(|| belongings(&client, name))?;
            client.delete::<()>(&path(name), &[])?;
            removal.report()?;
            output::say(&format!("user {name} is deleted"))?;
        }
        Action::Limit { limit } => limit.carry_out(&client, "/api/user-limits")?,
        Action::List => {
            output::show(client.get::<Vec<UserRow>>("/api/users", &[])?, |users| {
                let rows = users.into_iter().map(|user| {
                    let permissions = user.permissions.iter();
                    let permissions = permissions
                        .map(|(vhost, may)| format!("{vhost}: {} {} {}", may.configure, may.write, may.read));
                    let topics = user.topics.iter().flat_map(|(vhost, exchanges)| {
                        exchanges.iter().map(move |(name, may)| format!("{vhost}: {name}: {} {}", may.write, may.read))
                    });
                    let permissions: Vec<String> = permissions.collect();
                    let topics: Vec<String> = topics.collect();
                    let tags = output::names(&user.tags);
                    [user.name, tags, permissions.join("\n"), topics.join("\n"), limit::shown(&user.limits)]
                });
                let header = ["user", "tags", "vhost: configure write read", "vhost: exchange: write read", "limits"];
                output::table(header, rows)
            })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// A user and the objects that are deleted with it.
fn belongings(client: &Client, name: &str) -> Result<Vec<Item>, CliError> {
    let user: UserRow = client.get(&path(name), &[])?;
    let mut items = vec![Item::new(format!("user '{name}'"))];
    items.extend(user.permissions.keys().map(|vhost| Item::in_vhost("permissions of user", name, vhost)));
    items.extend(user.topics.keys().map(|vhost| Item::in_vhost("topic permissions of user", name, vhost)));
    let sessions = rows(client, "/api/mqtt/sessions")?;
    let own = sessions.iter().filter(|row| row["user"] == name);
    items.extend(own.map(|row| Item::in_vhost("MQTT session", field(row, "name"), field(row, "vhost"))));
    Ok(items)
}

fn path(name: &str) -> String {
    format!("/api/users/{}", encode(name))
}
