//! Enforces that each task and thread of a node declares the consequence of its panic, as described in `broker/tasks`.

use std::path::Path;

/// The directories with the code that runs in a node.
const ROOTS: [&str; 7] =
    ["broker", "membership", "replication", "security", "client/amqp", "client/amqp10", "client/kafka"];
/// The mechanism itself, and the commands.
const EXEMPT: [&str; 4] = ["broker/tasks", "broker/node/src/supervisor.rs", "broker/src/cli", "broker/src/doctor"];
/// The names of the files and directories that are not part of the product.
const TEST_CODE: [&str; 5] = ["tests", "testing", "benches", "examples", "node_modules"];
/// The beginnings of the arguments of an acceptable `spawn`: a wrapper, a name for a function that supervises, no argument
/// for a child process, and the client layer for a `Listener`.
const DECLARATIONS: [&str; 7] = [
    "warren_tasks::supervised(",
    "warren_tasks::inherited(",
    "warren_tasks::isolated(",
    "\"",
    "name,",
    ")",
    "clients,",
];

/// The source without comments and inline test modules.
fn product_code(source: &str) -> String {
    let mut is_test = false;
    let is_product = |line: &&str| {
        is_test = line.ends_with("mod tests {") || is_test && *line != "}";
        !is_test && !line.trim_start().starts_with("//")
    };
    source.lines().filter(is_product).collect::<Vec<_>>().join("\n")
}

/// The lines that start work without a declaration. On a supervised runtime, only threads need one.
fn undeclared(code: &str, is_runtime_supervised: bool) -> Vec<&str> {
    let threads = ["thread::spawn", "thread::Builder", "thread::scope"];
    let mut found: Vec<usize> = threads.iter().flat_map(|it| code.match_indices(it)).map(|(at, _)| at).collect();
    if !is_runtime_supervised {
        for call in ["spawn(", "spawn_on(", "spawn_local(", "spawn_blocking(", "spawn)"] {
            for (at, _) in code.match_indices(call) {
                let is_ours = code[..at].ends_with("warren_tasks::") || code[..at].ends_with("fn ");
                let arguments = code[at + call.len()..].trim_start();
                if !is_ours && !DECLARATIONS.iter().any(|it| arguments.starts_with(it)) {
                    found.push(at);
                }
            }
        }
        // Collecting futures into a set spawns them.
        for (at, _) in code.match_indices("JoinSet") {
            let statement = code[at..].split([';', '{']).next().unwrap_or_default();
            let collects = statement.contains("from_iter(") || statement.contains(".collect(");
            if collects && !statement.contains("warren_tasks::") {
                found.push(at);
            }
        }
    }
    let start_of_line = |at: usize| code[..at].rfind('\n').map_or(0, |end| end + 1);
    found.into_iter().filter_map(|at| code[start_of_line(at)..].lines().next()).collect()
}

#[test]
fn every_task_and_thread_of_a_node_declares_its_supervision() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut pending = ROOTS.map(|directory| root.join(directory)).to_vec();
    let mut violations = Vec::new();
    let mut declarations = 0;
    while let Some(path) = pending.pop() {
        let relative = path.strip_prefix(root).unwrap();
        let name = path.file_stem().unwrap().to_string_lossy();
        if TEST_CODE.iter().any(|it| name.ends_with(it)) || EXEMPT.iter().any(|it| relative.starts_with(it)) {
            continue;
        } else if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = product_code(&std::fs::read_to_string(&path).unwrap());
            declarations += code.matches("warren_tasks::").count();
            let lines = undeclared(&code, relative.starts_with("membership"));
            violations.extend(lines.iter().map(|line| format!("{}: {}", relative.display(), line.trim())));
        }
    }
    assert!(declarations > 100, "the search has missed most of the code");
    assert!(violations.is_empty(), "spawn these with `warren_tasks`, see CONTRIBUTING.md:\n{}", violations.join("\n"));
}

#[test]
fn the_rule_detects_each_way_to_spawn() {
    for (line, is_thread) in [
        ("tokio::spawn(run());", false),
        ("spawn(async move {});", false),
        ("self.runtime.spawn(run());", false),
        ("all.map(tokio::spawn).count();", false),
        ("tokio::task::spawn_blocking(run);", false),
        ("let set: JoinSet<_> = all.map(run).collect();", false),
        ("JoinSet::from_iter([run()]);", false),
        ("std::thread::spawn(run);", true),
        ("thread::Builder::new().spawn(run);", true),
    ] {
        let code = product_code(&format!("// {line}\nmod tests {{\n    {line}\n}}\n{line}"));
        assert_eq!(undeclared(&code, false).first(), Some(&line));
        assert_eq!(undeclared(&code, true).len(), usize::from(is_thread), "{line}");
    }
    let declared = "warren_tasks::spawn(\"a\", run());\nset.spawn(\n    warren_tasks::inherited(run()));";
    assert_eq!(undeclared(declared, false), [""; 0]);
}
