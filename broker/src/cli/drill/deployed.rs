//! `warren drill --node`: shows the plan, asks, and runs the drills on a deployed cluster.

use std::path::PathBuf;
use std::process::ExitCode;

use warren_config::{Period, Secret};
use warren_drill::{
    Address, Commands, Deployed, Deployment, Drill, DrillError, FaultError, Login, Plan, Repeated, endangered,
};
use warren_local_cluster::Interrupts;

use super::report::show_run;
use super::{conclude, consent, report_skipped};
use crate::cli::client::{secret_file, text_or_file};
use crate::cli::{CliError, output, removal};

/// A deployed cluster. `--node` and `--yes` have no environment variables, so that no drill reaches one by accident.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Deployed clusters")]
#[group(id = "deployment")]
pub(super) struct Args {
    /// Drill the cluster with this HTTP address, of a node or a load balancer; repeatable.
    #[arg(long, value_name = "URL", conflicts_with_all = ["data", "witness", "list"])]
    node: Vec<String>,
    /// An AMQP address of that cluster, or @FILE; repeatable. [default: the addresses that the nodes advertise]
    #[arg(long, value_name = "URI", requires = "node", value_parser = text_or_file)]
    uri: Vec<String>,
    /// An HTTP address of the other end of the policy's link, or of the standby site; repeatable.
    #[arg(long, value_name = "URL", requires = "node")]
    other_node: Vec<String>,
    /// An AMQP address there, or @FILE; repeatable. For a link it replaces --other-node, and may lead to RabbitMQ.
    #[arg(long, value_name = "URI", requires = "node", value_parser = text_or_file)]
    other_uri: Vec<String>,
    /// The virtual host of the drill's queue. [default: /]
    #[arg(long, requires = "node")]
    vhost: Option<String>,
    /// A file with the commands that kill, stop, start, freeze and isolate a node.
    #[arg(long, value_name = "FILE", requires = "node")]
    commands: Option<PathBuf>,
    /// Duration of the drill `watch`. [default: 60s]
    #[arg(long, value_name = "TIME", requires = "node")]
    pub(super) watch_time: Option<Period>,
    /// Do not ask for confirmation. Without a terminal, a drill needs this option. It does not replace --risk-queues.
    #[arg(long, short, requires = "node")]
    yes: bool,
    /// CA certificates (PEM) to verify the nodes' certificates, instead of the system's.
    #[arg(long, env = "WARREN_AUTHORITIES", value_name = "FILE")]
    authorities: Option<PathBuf>,
    /// The administrator to authenticate as.
    #[arg(long, env = "WARREN_USERNAME", default_value = "guest", value_name = "NAME")]
    username: String,
    /// The user's password (default: guest). Other local users can see it in the process list, so prefer
    /// --password-file.
    #[arg(long, env = "WARREN_PASSWORD", value_name = "PASSWORD", hide_env_values = true)]
    password: Option<Secret>,
    /// Read the user's password from a file.
    #[arg(long, env = "WARREN_PASSWORD_FILE", value_name = "FILE")]
    password_file: Option<String>,
}

impl Args {
    pub(super) const fn is_given(&self) -> bool {
        !self.node.is_empty()
    }

    fn login(&self) -> Result<Login, CliError> {
        let from_file = self.password_file.as_deref().map(secret_file).transpose();
        let password = from_file.map_err(|error| CliError::Usage(error.to_string()))?.or_else(|| self.password.clone());
        Ok(Login {
            username: self.username.clone(),
            password: password.unwrap_or_else(|| "guest".to_owned().into()),
            authorities: self.authorities.clone(),
            vhost: self.vhost.clone().unwrap_or_else(|| "/".to_owned()),
        })
    }
}

fn failed(error: FaultError) -> CliError {
    DrillError::from(error).into()
}

pub(super) fn run(args: &super::Args, plans: Vec<Plan>) -> Result<ExitCode, CliError> {
    let given = &args.deployment;
    let runtime = super::runtime()?;
    let deployment = Deployment {
        here: Address { nodes: given.node.clone(), uris: given.uri.clone() },
        other: Address { nodes: given.other_node.clone(), uris: given.other_uri.clone() },
        login: given.login()?,
        policy: args.policy.as_ref().map(|name| name.display().to_string()),
        queue_prefix: args.queue_prefix.clone(),
        commands: given.commands.as_deref().map(Commands::read).transpose().map_err(failed)?.unwrap_or_default(),
        timeout: args.patience.get(),
    };
    let mut cluster = Deployed::open(deployment, runtime.handle().clone(), output::complain).map_err(failed)?;
    cluster.check_health(false).map_err(failed)?;
    let plans = admitted(&cluster, plans, &args.drills)?;
    let mut lines = cluster.describe().map_err(failed)?;
    for plan in &plans {
        let rate =
            if plan.load.rate > 0 { (2 * u64::from(plan.load.rate)).to_string() } else { "unlimited".to_owned() };
        lines.push(format!("{}, under {rate} messages per second of {} bytes:", plan.name, plan.load.size));
        lines.extend(cluster.describe_steps(plan).into_iter().map(|step| format!("  {step}")));
    }
    let queues = endangered(&cluster, &plans).map_err(failed)?;
    lines.extend(consent::describe(&queues));
    if args.dry_run {
        lines.iter().try_for_each(|line| output::say(line))?;
        return Ok(ExitCode::SUCCESS);
    }
    lines.iter().for_each(|line| output::complain(line));
    if !given.yes {
        if !removal::can_ask() {
            return Err(CliError::Usage("without a terminal, a drill of a deployed cluster needs --yes".to_owned()));
        }
        removal::confirm("The faults also affect the applications of this cluster.\n")?;
    }
    let consent = consent::obtain(&args.risk_queues, &queues, !given.yes)?;
    // Until here, Ctrl-C ends the process immediately.
    let interrupts = Interrupts::watch().map_err(CliError::signals)?;
    cluster.follow(interrupts.clone());
    let mut done = Vec::new();
    for plan in &plans {
        let drill = Drill {
            queue_prefix: cluster.queue_prefix().to_owned(),
            consent: Some(consent.clone()),
            ..super::drill(plan, args, &interrupts)
        };
        let found = repeat(&drill, args.repeat, &mut cluster, &runtime)?;
        let has_failed = found.has_failed();
        done.push(found);
        // A cluster that has failed a drill gets no further fault.
        if has_failed {
            break;
        }
    }
    conclude(args, &done)
}

/// The drills that the cluster can take. One that the operator has named must be among them.
fn admitted(cluster: &Deployed, plans: Vec<Plan>, named: &[String]) -> Result<Vec<Plan>, CliError> {
    let mut admitted = Vec::new();
    for plan in plans {
        match cluster.check(&plan) {
            Ok(()) => admitted.push(plan),
            Err(FaultError::Refused(why)) if named.iter().any(|name| name == "all") && !named.contains(&plan.name) => {
                report_skipped(&format!("drill {}", plan.name), &why);
            }
            Err(error) => return Err(CliError::Failed(format!("cannot run the drill {}: {error}", plan.name))),
        }
    }
    Ok(admitted)
}

fn repeat(
    drill: &Drill,
    times: u32,
    cluster: &mut Deployed,
    runtime: &tokio::runtime::Runtime,
) -> Result<Repeated, CliError> {
    let mut runs = Vec::new();
    output::complain(&format!("{}: {}", drill.plan.name, drill.plan.about));
    while runs.len() < times as usize {
        cluster.check_health(true).map_err(failed)?;
        let result = drill.run(cluster, runtime, &output::complain, None);
        let is_restored = cluster.restore();
        let mut report = result?;
        if !is_restored {
            report.passed = false;
            report.failures.push("the drill could not remove its queues".to_owned());
        }
        if !output::is_for_programs() {
            show_run(&report)?;
        }
        let has_passed = report.passed;
        runs.push(report);
        if !has_passed {
            break;
        }
    }
    Ok(Repeated::of(&drill.plan.name, runs))
}
