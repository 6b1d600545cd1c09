//! `warren doctor`: looks for what could go wrong with a node on this machine.

use std::process::ExitCode;

use super::server::Settings;
use super::{CliError, output};
use crate::doctor::{self, Finding, Grade};

/// Looks at what a node on this machine needs: ports, names, other nodes and their
/// clocks, files, memory, disk, secrets and certificates. Changes nothing, and works
/// before the first start and at any time after. Fails if there is a problem.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    settings: Settings,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let findings = doctor::examine(&args.settings.load()?);
    let is_healthy = findings.iter().all(|finding| finding.grade < Grade::Problem);
    output::show(&findings, |findings| findings.iter().try_for_each(print_finding))?;
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn print_finding(Finding { about, grade, says, advice }: &Finding) -> Result<(), CliError> {
    let grade = match grade {
        Grade::Ok => "ok",
        Grade::Warning => "warning",
        Grade::Problem => "PROBLEM",
    };
    output::say(&format!("{grade:8} {about}: {says}"))?;
    advice.iter().try_for_each(|advice| output::say(&format!("{:8} {advice}", "")))
}
