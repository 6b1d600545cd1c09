//! `warren completion` and `warren manual`: shell completions and manual pages, generated from the
//! definitions of the commands.

use std::path::PathBuf;
use std::process::ExitCode;

use clap_complete::Shell;

use super::{CliError, command, output};

/// For which shell.
#[derive(Debug, clap::Args)]
pub(super) struct Completion {
    /// The shell.
    shell: Shell,
}

/// Where to.
#[derive(Debug, clap::Args)]
pub(super) struct Manual {
    /// The output directory, such as /usr/local/share/man/man1.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

pub(super) fn complete(args: &Completion) -> Result<ExitCode, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command(), "warren", &mut script);
    output::write(String::from_utf8_lossy(&script).trim_end())?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn write(args: &Manual) -> Result<ExitCode, CliError> {
    std::fs::create_dir_all(&args.folder).map_err(CliError::file("create the directory", &args.folder))?;
    clap_mangen::generate_to(command(), &args.folder).map_err(CliError::file("write man pages to", &args.folder))?;
    output::say(&format!(
        "wrote man pages to {}; `man warren` finds them if its parent directory is in MANPATH",
        args.folder.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}
