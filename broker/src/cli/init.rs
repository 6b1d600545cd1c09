//! `warren init`: writes what a node needs to run beside others on a network: its configuration, and
//! the cluster's secret.

use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use toml_edit::{Array, DocumentMut, value};
use warren_config::load;
use warren_local_cluster::set_option;

use super::{CliError, output, secret};

/// The name of the secret's file, beside the configuration.
const SECRET: &str = "secret";
/// The default port of gossip and the catalog.
const MEMBERSHIP: u16 = 7200;

/// What node to set up.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The configuration file to write. If it exists, only the options below are changed.
    #[arg(long, env = "WARREN_CONFIG", value_name = "FILE", default_value = "/etc/warren/warren.toml")]
    config: PathBuf,
    /// The node's name, unique in the cluster. [default: the host name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// The IP address at which the other nodes reach this machine.
    #[arg(long, value_name = "IP")]
    address: IpAddr,
    /// The host names or addresses of all nodes; use the same list on every node. [default: a single-node cluster]
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    nodes: Vec<String>,
    /// A file with the cluster secret; `-` reads standard input. [default: generate a secret]
    #[arg(long, value_name = "FILE")]
    secret: Option<PathBuf>,
    /// Make the node a witness: it votes, but hosts no queues and accepts no clients.
    #[arg(long)]
    votes_only: bool,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let text = match std::fs::read_to_string(&args.config) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(CliError::file("read", &args.config)(error)),
    };
    let mut file: DocumentMut =
        text.parse().map_err(|error| CliError::Usage(format!("{}: {error}", args.config.display())))?;
    configure(&mut file, args)?;
    let folder = args.config.parent().unwrap_or(Path::new(""));
    let secret = folder.join(SECRET);
    let is_new = !secret.exists();
    // A package lets the node's group read its configuration.
    let beside = if args.config.exists() { &args.config } else { folder };
    match &args.secret {
        Some(from) => secret::write(&secret, &read(from)?, beside)?,
        None => secret::ensure(&secret, beside)?,
    }
    std::fs::write(&args.config, file.to_string()).map_err(CliError::file("write", &args.config))?;
    load(Some(&args.config), [], &[])?;
    output::say(&format!("wrote {}", args.config.display()))?;
    if is_new && args.secret.is_none() && args.nodes.len() > 1 {
        output::say(&format!("the other nodes need the same secret: copy {} to them first", secret.display()))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn configure(file: &mut DocumentMut, args: &Args) -> Result<(), CliError> {
    let name = match &args.name {
        Some(name) => name.clone(),
        None => std::fs::read_to_string("/proc/sys/kernel/hostname")
            .map_err(CliError::file("read", Path::new("/proc/sys/kernel/hostname")))?,
    };
    let everywhere = if args.address.is_ipv4() { "0.0.0.0" } else { "[::]" };
    let own = |port: u16| std::net::SocketAddr::new(args.address, port).to_string();
    set_option(file, "node.name", value(name.trim()));
    set_option(file, "amqp.listen", value(format!("{everywhere}:5672")));
    set_option(file, "http.listen", value(format!("{everywhere}:15672")));
    set_option(file, "http.advertise", value(own(15672)));
    set_option(file, "peer.listen", value(own(7100)));
    set_option(file, "membership.listen", value(own(MEMBERSHIP)));
    set_option(file, "cluster.seeds", value(args.nodes.iter().map(|node| seed(node)).collect::<Array>()));
    set_option(file, "cluster.secret-file", value(SECRET));
    if args.votes_only {
        set_option(file, "node.votes-only", value(true));
    }
    Ok(())
}

/// The membership address of a node that is named without a port.
fn seed(node: &str) -> String {
    match node.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => std::net::SocketAddr::new(address, MEMBERSHIP).to_string(),
        Err(_) if node.contains(':') => node.to_owned(),
        Err(_) => format!("{node}:{MEMBERSHIP}"),
    }
}

fn read(from: &Path) -> Result<String, CliError> {
    let mut text = String::new();
    if from == Path::new("-") {
        std::io::stdin().read_to_string(&mut text).map_err(CliError::file("read", from))?;
    } else {
        text = std::fs::read_to_string(from).map_err(CliError::file("read", from))?;
    }
    Ok(text)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn args(config: PathBuf, secret: Option<PathBuf>) -> Args {
        let nodes = ["10.0.0.1", "b", "c:7300", "fd00::1", "[fd00::2]"].map(str::to_owned).into();
        Args { config, name: Some("a".to_owned()), address: [10, 0, 0, 1].into(), nodes, secret, votes_only: false }
    }

    #[test]
    fn a_node_is_set_up_beside_others() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("warren.toml");
        std::fs::write(&file, "# mine\n[node]\n# where\ndata = \"d\"\n[amqp]\nchannel-max = 7\n").unwrap();
        run(&args(file.clone(), None)).unwrap();
        let config = load(Some(&file), [], &[]).unwrap();
        assert_eq!(config.cluster.seeds, ["10.0.0.1:7200", "b:7200", "c:7300", "[fd00::1]:7200", "[fd00::2]:7200"]);
        assert_eq!((config.node.name.as_str(), config.amqp.channel_max, config.cluster.size()), ("a", 7, 5));
        assert_eq!(config.cluster.secret_file.clone().unwrap(), folder.path().join(SECRET));
        assert!(std::fs::read_to_string(&file).unwrap().starts_with("# mine\n[node]\n"));
        let secret = std::fs::read_to_string(folder.path().join(SECRET)).unwrap();

        // Again, and for a second node with the first one's secret.
        run(&args(file, None)).unwrap();
        assert_eq!(std::fs::read_to_string(folder.path().join(SECRET)).unwrap(), secret);
        let other = tempfile::tempdir().unwrap();
        let file = other.path().join("warren.toml");
        run(&Args { votes_only: true, ..args(file.clone(), Some(folder.path().join(SECRET))) }).unwrap();
        assert!(load(Some(&file), [], &[]).unwrap().node.votes_only && !config.node.votes_only);
        assert_eq!(std::fs::read_to_string(other.path().join(SECRET)).unwrap(), secret);
        let error = run(&args(file, Some(folder.path().join(SECRET)))).unwrap_err().to_string();
        assert!(error.contains("already exists"), "{error}");
    }
}
