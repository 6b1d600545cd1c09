//! Enforces the direction of dependencies between the crates of the workspace, as described in
//! docs/ARCHITECTURE.md. It reads the manifests and ignores development dependencies.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use toml_edit::{DocumentMut, Item};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Layer {
    Codec,
    Foundation,
    Engine,
    Client,
    Service,
    Protocol,
    Node,
    Tool,
    Binary,
    Test,
}

/// The crates in `proto/` and `replication/` that do IO. All others there are pure.
const IO_CRATES: [&str; 3] = ["replication/bucket", "replication/peer", "replication/store"];
/// The pure crates in other directories.
const OTHER_PURE_CRATES: [&str; 3] = ["membership/catalog", "broker/engine/queue", "broker/engine/shard"];
/// The crates in `proto/` that belong to no wire protocol.
const NEUTRAL_CRATES: [&str; 4] = ["proto/buffer", "proto/fields", "proto/message", "proto/selector"];
/// The crates of the engine that handle the messages of all protocols, through `proto/convert`.
const SHARED_BY_PROTOCOLS: [&str; 2] = ["broker/engine/broker", "broker/engine/client-layer"];
/// The permitted uses of a foreign codec. The HTTP API defines its messages as AMQP 0-9-1 properties, and the broker
/// matches MQTT's topic filters.
const SHARED_CODECS: [(&str, &str); 2] =
    [("broker/protocols/http", "proto/amqp"), ("broker/engine/broker", "proto/mqtt")];
/// Libraries that only the server needs.
const SERVER_LIBRARIES: [&str; 4] = ["chitchat", "openraft", "rocksdb", "tonic"];

impl Layer {
    fn of(directory: &str) -> Option<Self> {
        Some(match directory.split('/').collect::<Vec<_>>()[..] {
            ["proto", _] => Self::Codec,
            ["security", _]
            | ["replication" | "membership", ..]
            | ["broker", "allocator" | "config" | "memory" | "tasks"] => Self::Foundation,
            ["client", ..] => Self::Client,
            ["broker", "engine", _] => Self::Engine,
            ["broker", "services", _] => Self::Service,
            ["broker", "protocols", _] => Self::Protocol,
            ["broker", "node"] => Self::Node,
            ["tools", _] => Self::Tool,
            ["broker"] => Self::Binary,
            ["tests", ..] => Self::Test,
            _ => return None,
        })
    }

    fn may_use(self, other: Self) -> bool {
        match self {
            Self::Client => other <= Self::Foundation || other == Self::Client,
            Self::Protocol => other <= Self::Service,
            Self::Tool => other <= Self::Service || other == Self::Tool,
            _ => other <= self,
        }
    }
}

/// The name of the crate in a directory: the directory's own name, and the role of a client or a server.
fn crate_name(directory: &str) -> String {
    match directory.split('/').collect::<Vec<_>>()[..] {
        ["broker"] => "warren".to_owned(),
        ["broker", "protocols", name] => format!("warren-{name}-server"),
        // The relay is a program, and no client of a protocol.
        ["client", name] if name != "relay" => format!("warren-{name}-client"),
        [.., name] => format!("warren-{name}"),
        [] => String::new(),
    }
}

fn is_pure(directory: &str) -> bool {
    let by_default = directory.starts_with("proto/") || directory.starts_with("replication");
    (by_default && !IO_CRATES.contains(&directory)) || OTHER_PURE_CRATES.contains(&directory)
}

fn is_protocol_neutral(directory: &str) -> bool {
    directory.starts_with("replication")
        || OTHER_PURE_CRATES.contains(&directory)
        || NEUTRAL_CRATES.contains(&directory)
}

/// The direct dependencies of each crate. Crates of the workspace are named by their directory, and
/// libraries by their package.
struct Workspace(BTreeMap<String, BTreeSet<String>>);

impl Workspace {
    fn read() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let manifest = |directory: &str| -> DocumentMut {
            std::fs::read_to_string(root.join(directory).join("Cargo.toml")).unwrap().parse().unwrap()
        };
        let workspace = manifest("");
        let members = workspace["workspace"]["members"].as_array().unwrap().iter();
        let manifests: BTreeMap<&str, DocumentMut> =
            members.map(|member| member.as_str().unwrap()).map(|directory| (directory, manifest(directory))).collect();
        let directories: BTreeMap<&str, &str> = manifests
            .iter()
            .map(|(directory, manifest)| (manifest["package"]["name"].as_str().unwrap(), *directory))
            .collect();
        for (name, directory) in &directories {
            assert_eq!(*name, crate_name(directory), "the crate in {directory} is not named after its directory");
        }
        let crates = manifests.iter().map(|(directory, manifest)| {
            let dependencies = dependency_names(manifest).map(|name| {
                // Cargo makes a path dependency a member even if it is not listed, which would hide it from this test.
                assert!(directories.contains_key(name) || !name.starts_with("warren"), "{name} is not a listed member");
                directories.get(name).copied().unwrap_or(name).to_owned()
            });
            ((*directory).to_owned(), dependencies.collect())
        });
        Self(crates.collect())
    }

    /// The dependencies of a crate, including those of the workspace crates that it uses.
    fn transitive<'a>(&'a self, directory: &'a str) -> BTreeSet<&'a str> {
        let mut found = BTreeSet::new();
        let mut pending = vec![directory];
        while let Some(next) = pending.pop() {
            pending
                .extend(self.0.get(next).into_iter().flatten().map(String::as_str).filter(|name| found.insert(*name)));
        }
        found
    }

    /// Whether a protocol, the client layer or the broker would use the codec of a protocol that is not its own.
    fn is_foreign_codec(&self, directory: &str, dependency: &str) -> bool {
        let server = dependency.strip_prefix("proto/").map(|name| format!("broker/protocols/{name}"));
        (Layer::of(directory) == Some(Layer::Protocol) || SHARED_BY_PROTOCOLS.contains(&directory))
            && server.is_some_and(|server| server != directory && self.0.contains_key(&server))
            && !SHARED_CODECS.contains(&(directory, dependency))
    }

    fn violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        for (directory, direct) in &self.0 {
            let Some(layer) = Layer::of(directory) else {
                violations.push(format!("{directory} is in no layer"));
                continue;
            };
            for dependency in direct.iter().filter(|dependency| self.0.contains_key(*dependency)) {
                if let Some(other) = Layer::of(dependency).filter(|other| !layer.may_use(*other)) {
                    violations.push(format!("{directory} ({layer:?}) depends on {dependency} ({other:?})"));
                }
                if self.is_foreign_codec(directory, dependency) {
                    violations.push(format!("{directory} uses the codec {dependency}"));
                }
            }
            for dependency in self.transitive(directory) {
                let is_server_library = SERVER_LIBRARIES.contains(&dependency);
                if is_pure(directory) && (is_server_library || dependency == "tokio") {
                    violations.push(format!("{directory} is pure, but depends on {dependency}"));
                }
                if layer == Layer::Client && is_server_library {
                    violations.push(format!("{directory} is a client library, but depends on {dependency}"));
                }
                if is_protocol_neutral(directory)
                    && dependency.starts_with("proto/")
                    && !is_protocol_neutral(dependency)
                {
                    violations.push(format!("{directory} is protocol-neutral, but depends on {dependency}"));
                }
            }
        }
        violations
    }
}

/// The packages in a manifest's normal and build dependencies, for all targets.
fn dependency_names(manifest: &DocumentMut) -> impl Iterator<Item = &str> {
    let targets = manifest.get("target").and_then(Item::as_table_like).into_iter().flat_map(|targets| targets.iter());
    let scopes = targets.map(|(_, target)| target).chain([manifest.as_item()]);
    let tables =
        scopes.flat_map(|scope| ["dependencies", "build-dependencies"].map(|table| scope.get(table))).flatten();
    let entries = tables.filter_map(Item::as_table_like).flat_map(|table| table.iter());
    entries.map(|(name, entry)| entry.get("package").and_then(Item::as_str).unwrap_or(name))
}

#[test]
fn dependencies_follow_the_layers() {
    let violations = Workspace::read().violations();
    assert!(violations.is_empty(), "see the layers in docs/ARCHITECTURE.md:\n{}", violations.join("\n"));
}

#[test]
fn each_rule_detects_a_violation() {
    for (directory, dependency, expected) in [
        (
            "broker/engine/broker",
            "broker/services/links",
            "broker/engine/broker (Engine) depends on broker/services/links (Service)",
        ),
        (
            "broker/protocols/new",
            "broker/protocols/amqp",
            "broker/protocols/new (Protocol) depends on broker/protocols/amqp (Protocol)",
        ),
        ("broker/protocols/mqtt", "proto/amqp", "broker/protocols/mqtt uses the codec proto/amqp"),
        ("broker/protocols/http", "proto/kafka", "broker/protocols/http uses the codec proto/kafka"),
        ("broker/engine/client-layer", "proto/amqp10", "broker/engine/client-layer uses the codec proto/amqp10"),
        ("broker/engine/broker", "proto/amqp", "broker/engine/broker uses the codec proto/amqp"),
        ("proto/message", "replication", "proto/message (Codec) depends on replication (Foundation)"),
        ("broker/node", "tools/load", "broker/node (Node) depends on tools/load (Tool)"),
        ("tools/load", "broker/node", "tools/load (Tool) depends on broker/node (Node)"),
        ("client", "replication/store", "client is a client library, but depends on rocksdb"),
        ("membership/catalog", "security/tls", "membership/catalog is pure, but depends on tokio"),
        ("replication/ranges", "proto/amqp", "broker/engine/queue is protocol-neutral, but depends on proto/amqp"),
        ("misc", "bytes", "misc is in no layer"),
    ] {
        let mut workspace = Workspace::read();
        workspace.0.entry(directory.to_owned()).or_default().insert(dependency.to_owned());
        let violations = workspace.violations();
        assert!(violations.iter().any(|violation| violation == expected), "{expected}: {violations:#?}");
    }
}

/// The lines of a source file that name a socket or the traits for its I/O. Only the connection driver may do that.
fn socket_uses(source: &str) -> Vec<&str> {
    const PATHS: [&str; 2] = ["tokio::io", "tokio::net"];
    const PREFIXES: [&str; 7] =
        ["AsyncRead", "AsyncWrite", "ReadHalf", "TcpListener", "TcpStream", "UdpSocket", "UnixStream"];
    let is_socket = |word: &str| word == "Socket" || PREFIXES.iter().any(|prefix| word.starts_with(prefix));
    let names_socket = |line: &&str| {
        PATHS.iter().any(|path| line.contains(path)) || line.split(|it: char| !it.is_alphanumeric()).any(is_socket)
    };
    source.lines().filter(|line| !line.trim_start().starts_with("//")).filter(names_socket).collect()
}

/// The HTTP server has its own listener. Tests may use sockets as clients.
#[test]
fn protocols_use_no_sockets() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let crates = Workspace::read().0.into_keys();
    let protocols = crates.filter(|it| Layer::of(it) == Some(Layer::Protocol) && it != "broker/protocols/http");
    let mut pending: Vec<_> = protocols.map(|directory| root.join(directory).join("src")).collect();
    assert!(pending.len() >= 6, "{pending:?}");
    while let Some(path) = pending.pop() {
        if path.file_stem().is_some_and(|name| name == "tests" || name == "testing") {
            continue;
        } else if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else {
            let source = std::fs::read_to_string(&path).unwrap();
            assert_eq!(socket_uses(&source), [""; 0], "{} bypasses the connection driver", path.display());
        }
    }
}

#[test]
fn the_socket_rule_detects_a_violation() {
    let violations = [
        "use warren_client_layer::net::{Peer, Socket};",
        "use tokio::{io::AsyncWriteExt, time};",
        "fn read(from: &mut impl AsyncRead) {}",
        "tokio::net::lookup_host(name)",
        "tokio::io::copy(from, to)",
        "std::net::TcpStream::connect(address)",
    ];
    let allowed = "// Not a Socket.\nlet address: SocketAddr = Transport::WebSocket.address();\n";
    assert_eq!(socket_uses(&(allowed.to_owned() + &violations.join("\n"))), violations);
}
