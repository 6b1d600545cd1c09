//! `rabbitmq-plugins`. Warren loads no plugins: a plugin's features are built in or missing. The commands maintain
//! the `enabled_plugins` file, make a running node open or close the ports of protocols, and refuse missing features.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;

use serde_json::{Value, json};
use warren_catalog::Pattern;
use warren_config::rabbitmq::plugins::{self, PLUGINS, PROTOCOLS, Support, with_dependencies};
use warren_http_client::model::{NodeSettings, SettingChange};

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
    command("directories [--online] [--offline]", "Shows the path of enabled_plugins", directories)
        .needs(Needs::Nothing),
];

const FILE: &str = "the file enabled_plugins";

type Names = BTreeSet<String>;

fn is_built_in(name: &str) -> bool {
    plugins::support(name) == Some(Support::BuiltIn)
}

fn built_in() -> Names {
    PLUGINS.iter().map(|(name, _)| *name).filter(|name| is_built_in(name)).map(str::to_owned).collect()
}

/// The plugins that are listed explicitly.
fn explicit(context: &Context) -> Result<Names> {
    plugins::enabled(&context.node.environment).map(Names::from_iter).map_err(|error| Error::Failed(error.to_string()))
}

/// The enabled plugins whose features Warren has.
fn active(context: &Context) -> Result<Names> {
    Ok(with_dependencies(&explicit(context)?))
}

/// The plugins of the running node. They differ from the file's after a change with `--offline`.
pub(super) fn running(context: &Context) -> Result<Names> {
    context.node.settings().ok().and_then(|settings| settings.plugins).map_or_else(|| active(context), Ok)
}

fn directories(context: &Context) -> Result {
    is_online(context)?;
    context.inform("Listing plugin directories used by node {node}")?;
    let file = context.node.environment.enabled_plugins_file().display().to_string();
    let text =
        format!("Plugin archives directory: (none)\nPlugin expansion directory: (none)\nEnabled plugins file: {file}");
    context.document(&text, &json!({"plugins_dir": "", "plugins_expand_dir": "", "enabled_plugins_file": file}))
}

/// Whether a command applies to a running node. `--online` requires one.
fn is_online(context: &Context) -> Result<bool> {
    let [online, offline] = ["online", "offline"].map(|flag| context.arguments.flag(flag));
    if online && offline {
        return Err(Error::Usage("Cannot set both online and offline".to_owned()));
    }
    match !offline && context.node.status_if_running()?.is_some_and(|status| !status.is_stopped) {
        false if online => Err(Error::Usage("This command requires the target node to be running.".to_owned())),
        is_running => context.node.require_local(FILE).map(|()| is_running),
    }
}

fn list(context: &Context) -> Result {
    let arguments = &context.arguments;
    let pattern = arguments.optional(0).unwrap_or(".*");
    Pattern::check(pattern).map_err(|error| Error::Usage(format!("Invalid pattern: {error}")))?;
    let regex = Pattern::new(pattern);
    context.progress(&format!("Listing plugins with pattern \"{pattern}\" ..."))?;
    let explicit = explicit(context)?;
    let active = active(context)?;
    let is_running = context.node.status().is_ok_and(|status| !status.is_stopped);
    let version = super::status::version(context);
    context.node.require_local(FILE)?;
    let started = if is_running { running(context)? } else { Names::new() };
    let names = match (arguments.flag("implicitly-enabled"), arguments.flag("enabled")) {
        (true, _) => active.clone(),
        (false, true) => &explicit & &active,
        (false, false) => built_in(),
    };
    let names: Vec<&String> = names.iter().filter(|name| regex.is_match(name)).collect();
    let width = names.iter().map(|name| name.len()).max().unwrap_or(0);
    let mut lines = Vec::new();
    let mut rows = Vec::<Value>::new();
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
        let running = started.contains(name);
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
    let active = if context.arguments.flag("offline") { active(context)? } else { running(context)? };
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
        // These enable their protocol, which is what scripts need them for.
        Some(Support::Unsupported(feature)) if name.ends_with("_examples") => {
            warn(&format!("Warning: {name} enables only its protocol: Warren does not have {feature}."));
            Ok(())
        }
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
    // The node has warned about the missing features in its file, and they must not block other changes.
    require_built_in(&(&names - &explicit(context)?))?;
    apply(context, &names)
}

/// Also disables the plugins that depend on the named ones.
fn disable(context: &Context) -> Result {
    let names = named(context, "Disabling", false)?;
    let mut kept = explicit(context)?;
    if let Some(unknown) = names.iter().find(|name| plugins::support(name).is_none() && !kept.contains(*name)) {
        warn(&format!("Warning: plugin {unknown} not found"));
    }
    kept.retain(|name| !names.contains(name) && with_dependencies([name]).is_disjoint(&names));
    if context.arguments.flag("all") {
        kept.clear();
    }
    apply(context, &kept)
}

/// The settings of the running node, which it reports once it has read its data directory.
fn await_settings(context: &Context) -> Result<NodeSettings> {
    let settings = context.wait(|| match context.node.settings() {
        Err(Error::Rejected { status: 503, .. }) => Ok(None),
        other => other.map(Some),
    })?;
    settings.ok_or_else(|| Error::Timeout("The node is still reading its data directory".to_owned()))
}

/// Whether the node has a listener for the protocol of a plugin.
fn is_listening(context: &Context, plugin: &str) -> Result<bool> {
    let protocol = plugin.trim_start_matches("rabbitmq_").replace('_', "-");
    Ok(context.node.status()?.listeners.iter().any(|(name, _)| name.split('/').any(|part| part == protocol)))
}

/// Changes the file, and the node's listeners if it runs. Returns the plugins that were enabled before.
fn change(context: &Context, wanted: &Names, is_online: bool) -> Result<Names> {
    let current = explicit(context)?;
    let running = if is_online { await_settings(context)?.plugins } else { None };
    let before = running.clone().unwrap_or_else(|| with_dependencies(&current));
    if is_online && running.is_none() {
        for plugin in (&with_dependencies(wanted) - &before).iter().filter(|name| PROTOCOLS.contains(&name.as_str())) {
            if !is_listening(context, plugin)? {
                return Err(Error::Failed(format!(
                    "Cannot enable {plugin}: this node runs as `warren server`, and reads no enabled_plugins. \
                     Set the protocol's option `listen` in its configuration, and restart it."
                )));
            }
        }
    }
    let file = context.node.environment.enabled_plugins_file();
    let previous = fs::read(&file).ok();
    // The file comes first, because it can be restored, unlike the connections of a disabled protocol.
    if *wanted != current {
        write(context, wanted)?;
    }
    match running.map_or(Ok(()), |_| context.node.change(&SettingChange::Plugins(wanted.clone()))) {
        Err(Error::Rejected { reason, .. }) => {
            if *wanted != current {
                let restored = previous.map_or_else(|| fs::remove_file(&file), |bytes| fs::write(&file, bytes));
                restored
                    .map_err(|error| Error::Failed(format!("{reason}\nCannot restore {}: {error}", file.display())))?;
            }
            Err(Error::Failed(format!("The plugins are unchanged: {reason}")))
        }
        other => other.map(|()| before),
    }
}

/// Warns where the node does not follow its plugins.
fn warn_about_ports(context: &Context, added: &Names, removed: &Names) -> Result {
    for plugin in removed.iter().filter(|name| PROTOCOLS.contains(&name.as_str())) {
        if is_listening(context, plugin)? {
            warn(&format!("Warning: the port of {plugin} stays open, because one of Warren's own options sets it."));
        }
    }
    if added.contains("rabbitmq_prometheus") && !is_listening(context, "prometheus")? {
        warn("Warning: the port for metrics opens when the node restarts. The HTTP API already serves /metrics.");
    }
    Ok(())
}

fn apply(context: &Context, wanted: &Names) -> Result {
    let is_online = is_online(context)?;
    let before = change(context, wanted, is_online)?;
    let after = with_dependencies(wanted);
    let added = &after - &before;
    let removed = &before - &after;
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
    if is_online {
        warn_about_ports(context, &added, &removed)?;
    }
    if removed.iter().any(|name| !PROTOCOLS.contains(&name.as_str())) {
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
