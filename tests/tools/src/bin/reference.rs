//! Generates the pages in `docs/reference/` from the programs' `--help` and the `.proto` files.
//!
//! With `--check` it only compares, and exits with 1 if a page is stale. It also exits with 1 on an error, and with 2
//! for wrong arguments.

use std::process::ExitCode;

use clap::Parser;
use tests::reference::{COMMAND, DIRECTORY, ReferenceError, difference, pages, write};

/// Writes the reference pages in docs/reference/.
///
/// The programs' help is taken from the programs next to this one, as they were built last.
#[derive(Debug, Parser)]
#[command(name = "reference", max_term_width = 100)]
struct Cli {
    /// Write nothing, and exit with 1 if a page is stale.
    #[arg(long)]
    check: bool,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let done = if cli.check { check() } else { renew() };
    done.unwrap_or_else(|error| {
        eprintln!("reference: {error}");
        ExitCode::FAILURE
    })
}

fn check() -> Result<ExitCode, ReferenceError> {
    Ok(match difference(&pages()?)? {
        None => ExitCode::SUCCESS,
        Some(what) => {
            eprintln!("reference: {what}; write it again with: {COMMAND}");
            ExitCode::FAILURE
        }
    })
}

fn renew() -> Result<ExitCode, ReferenceError> {
    let pages = pages()?;
    write(&pages)?;
    println!("{} pages are in {DIRECTORY}.", pages.len());
    Ok(ExitCode::SUCCESS)
}
