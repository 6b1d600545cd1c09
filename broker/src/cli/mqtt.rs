//! `warren mqtt`: lists and deletes MQTT's sessions, subscriptions and retained messages.

use std::process::ExitCode;

use clap::Subcommand;
use warren_http_client::model::{MqttDeleted, MqttRetained, MqttSession, MqttSubscription};
use warren_types::plural;

use super::client::{Ask, Client, encode};
use super::removal::{Consent, Item};
use super::{CliError, output};

/// The subcommands for MQTT.
pub(super) type Args = Ask<Action>;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// List sessions, with or without a connection.
    Sessions {
        #[command(flatten)]
        vhost: Vhost,
    },
    /// List subscriptions.
    Subscriptions {
        /// List this client's subscriptions only.
        client_id: Option<String>,
        #[command(flatten)]
        vhost: Vhost,
    },
    /// List the retained messages that you may read.
    Retained {
        /// List the topics that match this filter only, such as `site/+/status`.
        filter: Option<String>,
        #[command(flatten)]
        vhost: Vhost,
    },
    /// Print the payload of a retained message; in Base64 if it is not UTF-8.
    Get {
        /// The topic.
        topic: String,
        #[command(flatten)]
        vhost: Vhost,
    },
    /// Disconnect a client, and delete its subscriptions and queued messages. Its will is published.
    DeleteSession {
        /// The client ID.
        client_id: String,
        #[command(flatten)]
        vhost: Vhost,
        #[command(flatten)]
        consent: Consent,
    },
    /// Delete a subscription that has a queue. The client is not notified.
    DeleteSubscription {
        /// The client ID.
        client_id: String,
        /// The subscription's topic filter.
        filter: String,
        #[command(flatten)]
        vhost: Vhost,
        #[command(flatten)]
        consent: Consent,
    },
    /// Delete the retained messages that match a filter. Subscribers are not notified.
    DeleteRetained {
        /// A topic or a topic filter.
        filter: String,
        #[command(flatten)]
        vhost: Vhost,
        #[command(flatten)]
        consent: Consent,
    },
}

/// The virtual host of a subcommand.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Vhost {
    /// The virtual host.
    #[arg(long, default_value = "/", value_name = "VHOST")]
    vhost: String,
}

impl Vhost {
    fn path(&self, kind: &str, name: Option<&str>) -> String {
        let name = name.map(|name| format!("/{}", encode(name))).unwrap_or_default();
        format!("/api/mqtt/{kind}/{}{name}", encode(&self.vhost))
    }

    fn subscription(&self, client_id: &str, filter: &str) -> Item {
        Item::in_vhost(&format!("subscription of '{client_id}' to"), filter, &self.vhost)
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = args.client();
    match &args.action {
        Action::Sessions { vhost } => {
            output::show(client.get::<Vec<MqttSession>>(&vhost.path("sessions", None), &[])?, |rows| {
                output::table(
                    ["client ID", "user", "connected to", "expiry", "will", "queue"],
                    rows.into_iter().map(session),
                )
            })?
        }
        Action::Subscriptions { client_id, vhost } => {
            let path = vhost.path("subscriptions", client_id.as_deref());
            output::show(client.get::<Vec<MqttSubscription>>(&path, &[])?, |rows| {
                let row = |it: MqttSubscription| {
                    [cell(Some(it.client_id)), cell(Some(it.name)), it.qos.to_string(), cell(it.queue)]
                };
                output::table(["client ID", "filter", "QoS", "queue"], rows.into_iter().map(row))
            })?;
        }
        Action::Retained { filter, vhost } => {
            let query = filter.as_deref().map(|filter| ("filter", filter));
            output::show(client.get::<Vec<MqttRetained>>(&vhost.path("retained", None), query.as_slice())?, |rows| {
                let row = |it: MqttRetained| [cell(Some(it.name)), it.qos.to_string(), it.payload_bytes.to_string()];
                output::table(["topic", "QoS", "bytes"], rows.into_iter().map(row))
            })?;
        }
        Action::Get { topic, vhost } => {
            let message: MqttRetained = client.get(&vhost.path("retained", Some(topic)), &[])?;
            output::show(message, |message| output::say(&message.payload.unwrap_or_default()))?;
        }
        Action::DeleteSession { client_id, vhost, consent } => {
            let path = vhost.path("sessions", Some(client_id));
            let removal = consent.review(|| {
                let session: MqttSession = client.get(&path, &[])?;
                let all: Vec<MqttSubscription> = client.get(&vhost.path("subscriptions", Some(client_id)), &[])?;
                let mut items = vec![Item::in_vhost("MQTT session", client_id, &vhost.vhost)];
                items.extend(session.queue.map(|queue| Item::in_vhost("queue", &queue, &vhost.vhost)));
                items.extend(all.iter().map(|it| vhost.subscription(client_id, &it.name)));
                Ok(items)
            })?;
            client.delete::<()>(&path, &[])?;
            removal.report()?;
            output::say(&format!("session {client_id} is deleted"))?;
        }
        Action::DeleteSubscription { client_id, filter, vhost, consent } => {
            let removal = consent.review_one(&vhost.subscription(client_id, filter))?;
            client.delete::<()>(&vhost.path("subscriptions", Some(client_id)), &[("filter", filter)])?;
            removal.report()?;
            output::say(&format!("the subscription of {client_id} to {filter} is deleted"))?;
        }
        Action::DeleteRetained { filter, vhost, consent } => {
            let result = delete_retained(&client, vhost, filter, *consent)?;
            output::show(result, |result| {
                output::say(&format!("deleted {}", plural(result.deleted, "retained message")))
            })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn delete_retained(client: &Client, vhost: &Vhost, filter: &str, consent: Consent) -> Result<MqttDeleted, CliError> {
    let path = vhost.path("retained", None);
    let mut found = Vec::<MqttRetained>::new();
    let removal = consent.review(|| {
        found = client.get(&path, &[("filter", filter)])?;
        Ok(found.iter().map(|it| Item::in_vhost("retained message", &it.name, &vhost.vhost)).collect())
    })?;
    // The filter also matches topics that are newer than the list, or that the user may not read.
    let filters = if removal.is_confirmed { found.iter().map(|it| it.name.as_str()).collect() } else { vec![filter] };
    let mut deleted = 0;
    for filter in filters {
        deleted += client.delete::<MqttDeleted>(&path, &[("filter", filter)])?.deleted;
    }
    removal.report()?;
    Ok(MqttDeleted { deleted })
}

fn cell(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

fn session(row: MqttSession) -> [String; 6] {
    let expiry = row.session_expiry.map_or_else(|| "never".to_owned(), |seconds| format!("{seconds}s"));
    [row.name, row.user, cell(row.node), expiry, cell(row.will_topic), cell(row.queue)]
}
