//! `warren site`: shows the sites of multi-active policies, drains this one, and gives up others
//! that are lost.

use std::process::ExitCode;

use clap::Subcommand;
use warren_http_client::model::SitesView;
use warren_types::plural;

use super::client::{Ask, Client, encode};
use super::{CliError, output};

/// `warren site`.
pub(super) type Args = Ask<Action>;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// List this site and the other sites.
    List,
    /// Show the links to the other sites with their state, lag, rate and last error.
    Status,
    /// Reject clients at this site and refer them to the other sites. Pending messages are still forwarded; the
    /// site is drained when none are left.
    Drain,
    /// Accept clients again.
    Undrain,
    /// Declare another site permanently lost. Its unacknowledged messages from shared queues become available to
    /// local consumers. If that site is still running, or returns with its data, those messages are delivered
    /// twice.
    Reclaim {
        /// The site.
        site: String,
    },
    /// Accept links again from a site that was declared lost.
    Admit {
        /// The site.
        site: String,
    },
}

/// Paths of the API for sites.
const SITES: &str = "/api/sites";
const DRAIN: &str = "/api/sites/drain";

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = args.client();
    match &args.action {
        Action::List => output::show(client.get(SITES, &[])?, list)?,
        Action::Status => output::show(client.get(SITES, &[])?, status)?,
        Action::Drain => {
            client.put::<()>(DRAIN, &())?;
            output::say(
                "clients are now rejected; `warren site status` shows when all pending messages have been \
                 forwarded",
            )?;
        }
        Action::Undrain => {
            client.delete::<()>(DRAIN, &[])?;
            output::say("clients are accepted again")?;
        }
        Action::Reclaim { site } => reclaim(&client, site)?,
        Action::Admit { site } => {
            client.delete::<()>(&lost(site), &[])?;
            output::say(&format!("links from site '{site}' are accepted again"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn lost(site: &str) -> String {
    format!("{SITES}/{}/lost", encode(site))
}

fn reclaim(client: &Client, site: &str) -> Result<(), CliError> {
    let view: SitesView = client.get(SITES, &[])?;
    let theirs: Vec<_> = view.sites.iter().filter(|row| row.site == site).collect();
    if theirs.is_empty() {
        return Err(CliError::Failed(format!(
            "unknown site '{site}': no policy names it, and it holds no messages of a local queue"
        )));
    }
    let outbound = theirs.iter().flat_map(|row| &row.outbound).filter(|out| out.scope == "queue");
    let (consigned, linked) = outbound.fold((0, false), |(sum, linked), out| (sum + out.lag, linked || out.connected));
    if linked {
        return Err(CliError::Failed(format!("site '{site}' is not lost: its links are connected")));
    }
    client.put::<()>(&lost(site), &())?;
    output::say(&format!(
        "reclaimed {} from site '{site}'; any that the site has already received may be delivered twice. Its \
         links are rejected until you run `warren site admit {site}`",
        plural(consigned, "message")
    ))
}

fn list(view: SitesView) -> Result<(), CliError> {
    let here = [view.site, "-".to_owned(), "-".to_owned(), format!("this site, {}", view.state)];
    let others = view.sites.into_iter().map(|site| {
        let linked = site.inbound.iter().filter(|link| link.state == "running").count();
        let state = format!("{linked} of {} running", plural(site.inbound.len(), "link"));
        [site.site, site.vhost, site.hosts.join(", "), state]
    });
    output::table(["site", "vhost", "hosts", "state"], std::iter::once(here).chain(others))
}

fn status(view: SitesView) -> Result<(), CliError> {
    output::say(&format!("site {} is {}", view.site, view.state))?;
    if view.shared > 0 {
        output::say(&format!("{} in shared queues", plural(view.shared, "message")))?;
    }
    for lost in &view.lost {
        output::say(&format!("site {lost} is declared lost"))?;
    }
    let header =
        ["site", "vhost", "name", "direction", "node", "state", "moved", "rate/s", "lag", "failures", "last error"];
    let lag = |lag: Option<u64>| lag.map_or_else(|| "?".to_owned(), |lag| lag.to_string());
    let mut rows = Vec::new();
    for site in view.sites {
        for link in site.inbound {
            let error = super::shovel::last_error(&link);
            let state = if link.why.is_empty() { link.state } else { format!("{}: {}", link.state, link.why) };
            rows.push([
                site.site.clone(),
                site.vhost.clone(),
                link.name,
                "inbound".to_owned(),
                link.node,
                state,
                link.moved.to_string(),
                format!("{:.0}", link.rate),
                lag(link.lag),
                link.failures.to_string(),
                error,
            ]);
        }
        for out in site.outbound {
            let state = match (out.state.as_str(), out.connected) {
                ("running", true) => "linked".to_owned(),
                // The link of a shared queue is attached only while the other site's consumers want messages.
                ("running", false) if out.scope == "queue" && out.lag == 0 => "idle".to_owned(),
                ("running", false) if out.scope == "queue" => "assigned, waiting for link".to_owned(),
                ("running", false) => "waiting for link".to_owned(),
                (other, _) => other.to_owned(),
            };
            rows.push([
                site.site.clone(),
                site.vhost.clone(),
                out.queue,
                "outbound".to_owned(),
                "-".to_owned(),
                state,
                out.moved.to_string(),
                format!("{:.0}", out.rate),
                out.lag.to_string(),
                "-".to_owned(),
                if out.dropped > 0 {
                    format!("its limits have dropped {} messages", out.dropped)
                } else {
                    String::new()
                },
            ]);
        }
    }
    output::table(header, rows)
}
