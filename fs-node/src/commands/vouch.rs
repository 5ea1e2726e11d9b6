//! `fs-node vouch`: attests that this host's former sessions have stopped writing, so that they need no fence
//! ([`attestation`]).
//!
//! A mount attests too, but it starts only after its disk has appeared, and by then a fence may have begun. A systemd
//! unit therefore runs this command at boot.

use std::io::{Write, stdout};
use std::process::ExitCode;
use std::time::Duration;

use dlm_admin::attestation;
use glockwork_common::terminal::Stderr;

use crate::commands::cli::VouchArgs;

pub(crate) async fn vouch(args: &VouchArgs) -> anyhow::Result<ExitCode> {
    let results = attestation::for_machine(Duration::from_secs(args.wait.into())).await;
    if results.is_empty() {
        writeln!(stdout(), "this host has no former session to attest for")?;
    }
    let mut code = ExitCode::SUCCESS;
    for result in results {
        match result {
            Ok(line) => writeln!(stdout(), "{line}")?,
            Err(line) => {
                Stderr::line(format_args!("fs-node: {line}"));
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}
