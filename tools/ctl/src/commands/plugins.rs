//! `rabbitmq-plugins`. Warren loads no plugins: a plugin's features are built in and always on, or missing.
//! The commands maintain the `enabled_plugins` file, and refuse to enable a missing feature.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;

use serde_json::{Value, json};
use warren_catalog::Pattern;
use warren_config::rabbitmq::plugins::{self, PLUGINS, Support};

use crate::command::{Command, Needs, command};
use crate::context::{Context, warn};
use crate::error::{Error, Result};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "list [<pattern>] [-v|--verbose] [-m|--minimal] [-E|--enabled] [-e|--implicitly-enabled]",
        "Lists the plugins whose features are built in",
        list,
    )
    .needs(Needs::Nothing),
    command("is_enabled <plugin> [<plugin>...] [--online] [--offline]", "Checks that plugins are enabled", is_enabled)
        .needs(Needs::Nothing),
    command("enable [<plugin>...] [--all] [--online] [--offline]", "Adds plugins to enabled_plugins", enable)
        .needs(Needs::Nothing),
    command("disable [<plugin>...] [--all] [--online] [--offline]", "Removes plugins from enabled_plugins", disable)
        .needs(Needs::Nothing),
    command("set [<plugin>...] [--online] [--offline]", "Replaces the plugins in enabled_plugins", set)
        .needs(Needs::Nothing),
];

/// The plugins that a plugin enables implicitly, without the prefix `rabbitmq_`.
const DEPENDENCIES: [(&str, &str); 14] = [
    ("management", "management_agent web_dispatch"),
    ("management_agent", "web_dispatch"),
    ("prometheus", "management_agent"),
    ("federation", "exchange_federation queue_federation"),
    ("exchange_federation", "federation_common"),
    ("queue_federation", "federation_common"),
    ("federation_management", "federation management"),
    ("federation_prometheus", "federation prometheus"),
    ("shovel_management", "shovel management"),
    ("shovel_prometheus", "shovel prometheus"),
    ("stream_management", "stream management"),
    ("web_mqtt", "mqtt"),
    ("web_stomp", "stomp"),
    ("peer_discovery_k8s", "peer_discovery_common"),
];

/// The only plugins that have an effect: a node opens the ports of their protocols only if they are enabled.
const WITH_PORTS: [&str; 5] =
    ["rabbitmq_mqtt", "rabbitmq_stomp", "rabbitmq_stream", "rabbitmq_web_mqtt", "rabbitmq_web_stomp"];

type Names = BTreeSet<String>;

fn is_built_in(name: &str) -> bool {
    plugins::support(name) == Some(Support::BuiltIn)
}

fn built_in() -> Names {
    PLUGINS.iter().map(|(name, _)| *name).filter(|name| is_built_in(name)).map(str::to_owned).collect()
}

/// The built-in plugins among `names`, and their dependencies.
fn with_dependencies(names: &Names) -> Names {
    let (mut all, mut pending) = (Names::new(), Vec::from_iter(names.iter().cloned()));
    while let Some(name) = pending.pop() {
        let direct = DEPENDENCIES.iter().filter(|(plugin, _)| name.strip_prefix("rabbitmq_") == Some(plugin));
        pending.extend(direct.flat_map(|(_, needs)| needs.split(' ')).map(|need| format!("rabbitmq_{need}")));
        all.extend(is_built_in(&name).then_some(name));
    }
    all
}

/// The plugins that are listed explicitly.
fn explicit(context: &Context) -> Result<Names> {
    plugins::enabled(&context.node.environment).map(Names::from_iter).map_err(|error| Error::Failed(error.to_string()))
}

/// The enabled plugins whose features Warren has.
pub(super) fn active(context: &Context) -> Result<Names> {
    Ok(with_dependencies(&explicit(context)?))
}

/// Whether a command applies to a running node. `--online` requires one.
fn is_online(context: &Context) -> Result<bool> {
    let [online, offline] = ["online", "offline"].map(|flag| context.arguments.flag(flag));
    if online && offline {
        return Err(Error::Usage("Cannot set both online and offline".to_owned()));
    }
    match !offline && context.node.status_if_running()?.is_some() {
        false if online => Err(Error::Usage("This command requires the target node to be running.".to_owned())),
        is_running => Ok(is_running),
    }
}

fn list(context: &Context) -> Result {
    let arguments = &context.arguments;
    let pattern = arguments.optional(0).unwrap_or(".*");
    Pattern::check(pattern).map_err(|error| Error::Usage(format!("Invalid pattern: {error}")))?;
    let regex = Pattern::new(pattern);
    context.progress(&format!("Listing plugins with pattern \"{pattern}\" ..."))?;
    let (explicit, active) = (explicit(context)?, active(context)?);
    let (is_running, version) = (context.node.status().is_ok(), super::status::version(context));
    let names = match (arguments.flag("implicitly-enabled"), arguments.flag("enabled")) {
        (true, _) => active.clone(),
        (false, true) => &explicit & &active,
        (false, false) => built_in(),
    };
    let names: Vec<&String> = names.iter().filter(|name| regex.is_match(name)).collect();
    let width = names.iter().map(|name| name.len()).max().unwrap_or(0);
    let (mut lines, mut rows) = (Vec::new(), Vec::<Value>::new());
    let format = ["minimal", "verbose"].into_iter().find(|flag| arguments.flag(flag)).unwrap_or("normal");
    if format != "minimal" && !arguments.flag("silent") {
        let name = &context.status.name;
        let status = if is_running {
            format!("* = running on {name}")
        } else {
            format!("[failed to contact {name} - status not shown]")
        };
        lines.push(format!(" Configured: E = explicitly enabled; e = implicitly enabled\n | Status: {status}\n |/"));
    }
    for name in names {
        let (mark, enabled) = match (explicit.contains(name), active.contains(name)) {
            (true, _) => ('E', "enabled"),
            (false, true) => ('e', "implicit"),
            (false, false) => (' ', "not_enabled"),
        };
        let running = is_running && active.contains(name);
        let marks = format!("[{mark}{}]", if running { '*' } else { ' ' });
        lines.push(match format {
            "minimal" => name.clone(),
            "verbose" => {
                format!("{marks} {name}\n     Version:     \t{version}\n     Description: \tBuilt into Warren")
            }
            _ => format!("{marks} {name:width$} {version}"),
        });
        let running_version = if running { version.as_str() } else { "" };
        rows.push(json!({"name": name, "enabled": enabled, "running": running, "version": version, "running_version": running_version}));
    }
    let status = if is_running { "running" } else { "node_down" };
    context.document(&lines.join("\n"), &json!({"status": status, "format": format, "plugins": rows}))
}

fn is_enabled(context: &Context) -> Result {
    let names = &context.arguments.positional;
    let subject = |names: &[String]| match names {
        [name] => format!("lugin {name} is"),
        _ => format!("lugins {} are", names.join(", ")),
    };
    let place = if context.arguments.flag("offline") {
        context.progress(&format!("Inferring if p{} from local environment...", subject(names)))?;
        String::new()
    } else {
        let node = context.node.status()?.name;
        context.progress(&format!("Asking node {node} if p{} enabled...", subject(names)))?;
        format!(" on node {node}")
    };
    let active = active(context)?;
    let missing: Vec<String> = names.iter().filter(|name| !active.contains(*name)).cloned().collect();
    match missing.is_empty() {
        true => context.result(&format!("P{} enabled{place}", subject(names))),
        false => Err(Error::Unavailable(format!("P{} not enabled{place}", subject(&missing)))),
    }
}

/// Checks the options, prints the banner, and returns the plugins that the arguments name.
fn named(context: &Context, verb: &str, may_be_empty: bool) -> Result<Names> {
    is_online(context)?;
    let names = &context.arguments.positional;
    let names = match (names.is_empty(), context.arguments.flag("all")) {
        (true, true) => Vec::from_iter(built_in()),
        (true, false) if !may_be_empty => return Err(Error::Usage("Not enough arguments.".to_owned())),
        (false, true) => return Err(Error::Usage("Cannot set both --all and a list of plugins".to_owned())),
        _ => names.clone(),
    };
    context.progress(&format!("{verb} plugins on node {}:\n{}", context.status.name, names.join("\n")))?;
    Ok(Names::from_iter(names))
}

fn require_built_in(names: &Names) -> Result {
    names.iter().try_for_each(|name| match plugins::support(name) {
        Some(Support::BuiltIn) => Ok(()),
        Some(Support::Unsupported(feature) | Support::Refused(feature)) => {
            Err(Error::Failed(format!("Cannot enable {name}: this node is Warren, which does not support {feature}")))
        }
        None => {
            Err(Error::Failed(format!("Plugin {name} not found: this node is Warren, which cannot load Erlang code")))
        }
    })
}

fn enable(context: &Context) -> Result {
    let names = named(context, "Enabling", false)?;
    require_built_in(&names)?;
    apply(context, &(&explicit(context)? | &names))
}

fn set(context: &Context) -> Result {
    let names = named(context, "Enabling", true)?;
    require_built_in(&names)?;
    apply(context, &names)
}

/// Also disables the plugins that depend on the named ones.
fn disable(context: &Context) -> Result {
    let (names, mut kept) = (named(context, "Disabling", false)?, explicit(context)?);
    if let Some(unknown) = names.iter().find(|name| plugins::support(name).is_none() && !kept.contains(*name)) {
        warn(&format!("Warning: plugin {unknown} not found"));
    }
    kept.retain(|name| !names.contains(name) && with_dependencies(&Names::from([name.clone()])).is_disjoint(&names));
    if context.arguments.flag("all") {
        kept.clear();
    }
    apply(context, &kept)
}

fn apply(context: &Context, wanted: &Names) -> Result {
    let (current, is_online) = (explicit(context)?, is_online(context)?);
    if *wanted != current {
        write(context, wanted)?;
    }
    let (before, after) = (with_dependencies(&current), with_dependencies(wanted));
    let (added, removed) = (&after - &before, &before - &after);
    let section = |verb: &str, names: &Names| {
        let names: String = names.iter().map(|name| format!("  {name}\n")).collect();
        if names.is_empty() { names } else { format!("The following plugins have been {verb}:\n{names}") }
    };
    let mut text =
        section("configured", &after) + &format!("Applying plugin configuration to {}...\n", context.status.name);
    text += &(section("enabled", &added) + &section("disabled", &removed));
    text += &match (added.len(), removed.len(), is_online) {
        (0, 0, _) => "Plugin configuration unchanged.".to_owned(),
        (_, _, false) => {
            format!("\nset {} plugins.\nOffline change; changes will take effect at broker restart.", after.len())
        }
        (0, _, true) => format!("\nset {} plugins.", after.len()),
        (started, _, true) => format!("\nstarted {started} plugins."),
    };
    if is_online && WITH_PORTS.iter().any(|name| before.contains(*name) != after.contains(*name)) {
        warn("Warning: the plugin's ports open or close when the node restarts.");
    }
    if removed.iter().any(|name| !WITH_PORTS.contains(&name.as_str())) {
        warn("Warning: this node is Warren. The features of the disabled plugins are built in and remain available.");
    }
    let mode = if is_online { "online" } else { "offline" };
    context.document(&text, &json!({"mode": mode, "set": after, "enabled": added, "disabled": removed}))
}

fn write(context: &Context, names: &Names) -> Result {
    if context.node.environment.get("ENABLED_PLUGINS").is_some() {
        return Err(Error::Failed(
            "RABBITMQ_ENABLED_PLUGINS overrides the enabled_plugins file: change the variable".to_owned(),
        ));
    }
    let file = context.node.environment.enabled_plugins_file();
    let is_new = !file.exists();
    let text = format!("[{}].\n", Vec::from_iter(names.iter().map(String::as_str)).join(","));
    // The file may be a mount point, which a rename cannot replace. Writing in place also keeps its owner.
    let written = file.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&file, text));
    written.map_err(|error| Error::Failed(format!("Cannot write {}: {error}", file.display())))?;
    if let Some(Ok(directory)) = file.parent().filter(|_| is_new).map(fs::metadata) {
        // Root creates the file for the node's user. Other users cannot give it away, and need not.
        let _ = std::os::unix::fs::chown(&file, Some(directory.uid()), Some(directory.gid()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_are_built_in_plugins() {
        for (plugin, needs) in DEPENDENCIES {
            let mut names = needs.split(' ').chain([plugin]);
            assert!(names.all(|name| is_built_in(&format!("rabbitmq_{name}"))), "{plugin}");
        }
        let all = with_dependencies(&Names::from(["rabbitmq_shovel_management", "rabbitmq_top"].map(str::to_owned)));
        assert!(all.contains("rabbitmq_web_dispatch") && !all.contains("rabbitmq_top"));
    }
}
