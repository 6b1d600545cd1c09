//! Changes of one node's settings, which last until the node restarts.

use warren_http_client::model::{Amount, SettingChange};

use crate::command::{Command, Needs, command};
use crate::context::Context;
use crate::error::{Error, Result};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "set_vm_memory_high_watermark <fraction|absolute> [<size>]",
        "Sets the memory use at which publishers are blocked",
        set_memory,
    )
    .needs(Needs::Ready),
    command(
        "set_disk_free_limit <size|mem_relative> [<factor>]",
        "Sets the free disk space at which publishers are blocked",
        set_disk,
    )
    .needs(Needs::Ready),
    command("deactivate_free_disk_space_monitoring", "Turns the disk alarm off", |c| {
        c.node.change(&SettingChange::DiskMonitoring(false))
    })
    .needs(Needs::Ready)
    .banner("Deactivating free disk space monitoring on node {node}..."),
    command("activate_free_disk_space_monitoring", "Turns the disk alarm on again", |c| {
        c.node.change(&SettingChange::DiskMonitoring(true))
    })
    .needs(Needs::Ready)
    .banner("[Re-]activating free disk space monitoring on node {node}..."),
    command("suspend_listeners", "Closes the ports of all messaging protocols; connections continue", |c| {
        c.node.change(&SettingChange::SuspendListeners(true))
    })
    .needs(Needs::Ready)
    .banner(
        "Will suspend client connection listeners on node {node}. The node will no longer accept client connections!",
    ),
    command("resume_listeners", "Opens the suspended ports again", |c| {
        c.node.change(&SettingChange::SuspendListeners(false))
    })
    .needs(Needs::Ready)
    .banner("Will resume client connection listeners on node {node}. The node will now accept client connections"),
    command("clear_auth_backend_cache", "Discards this node's cached replies of LDAP and HTTP backends", |c| {
        c.node.change(&SettingChange::ClearAuthCache)
    })
    .needs(Needs::Ready)
    .banner("Clearing the cache of the authentication backends on node {node} ..."),
    command("reset_stats_db [--all]", "Resets the message rates that this node's API has computed", reset_rates)
        .banner("Resetting the statistics of node {node} ..."),
];

/// A whole number with an optional unit. Unlike in rabbitmq.conf, `k`, `M` and `G` are powers of 1024.
fn size(text: &str) -> Result<Amount> {
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let factor: Option<u64> = match unit {
        "" => Some(1),
        "kB" => Some(1_000),
        "MB" => Some(1_000_000),
        "GB" => Some(1_000_000_000),
        "k" | "kiB" | "KiB" => Some(1 << 10),
        "M" | "MiB" => Some(1 << 20),
        "G" | "GiB" => Some(1 << 30),
        _ => None,
    };
    let bytes = factor.and_then(|factor| digits.parse::<u64>().ok()?.checked_mul(factor));
    bytes.map(Amount::Bytes).ok_or_else(|| {
        Error::Usage(format!(
            "Invalid size {text}: expected a whole number with an optional unit, such as 500MB or 2GiB"
        ))
    })
}

fn of_memory(text: &str, max: f64) -> Result<Amount> {
    let factor = text.parse().ok().filter(|factor| (0.0..=max).contains(factor));
    factor.map(Amount::OfMemory).ok_or_else(|| Error::Usage(format!("Invalid value {text}: expected 0.0 to {max:.1}")))
}

fn set_memory(context: &Context) -> Result {
    let (amount, shown) = match (context.arguments.at(0), context.arguments.optional(1)) {
        ("absolute", Some(text)) => (size(text)?, "{1} bytes"),
        (text, None) => (of_memory(text, 1.0)?, "{0}"),
        _ => return Err(Error::Usage("Expected a fraction, or `absolute` and a size".to_owned())),
    };
    context.inform(&format!("Setting memory threshold on {{node}} to {shown} ..."))?;
    context.node.change(&SettingChange::MemoryHighWatermark(amount))
}

fn set_disk(context: &Context) -> Result {
    let (amount, shown) = match (context.arguments.at(0), context.arguments.optional(1)) {
        ("mem_relative", Some(text)) => (of_memory(text, 1000.0)?, "{1} times the total RAM"),
        (text, None) => (size(text)?, "{0} bytes"),
        _ => return Err(Error::Usage("Expected a size, or `mem_relative` and a factor".to_owned())),
    };
    context.inform(&format!("Setting disk free limit on {{node}} to {shown} ..."))?;
    context.node.change(&SettingChange::DiskFreeLimit(amount))
}

fn reset_rates(context: &Context) -> Result {
    if context.arguments.flag("all") && context.status.nodes.len() > 1 {
        return Err(Error::Failed(
            "Each node computes its own rates: run the command on each, without --all".to_owned(),
        ));
    }
    context.node.delete("/api/reset", &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_the_units_of_rabbitmqctl() {
        for (text, bytes) in [("7", 7), ("2k", 2048), ("50MB", 50_000_000), ("1G", 1 << 30)] {
            assert_eq!(size(text).ok(), Some(Amount::Bytes(bytes)));
        }
        for text in ["", "GB", "1.5GB", "-1", "1TB", "99999999999999GB"] {
            assert!(size(text).is_err(), "{text}");
        }
        assert!(["1.1", "-0.1", "NaN", "absolute"].iter().all(|text| of_memory(text, 1.0).is_err()));
    }
}
