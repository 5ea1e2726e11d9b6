//! `dlm bench`: runs the lock benchmarks of [`glockwork_bench`] and prints their results.

use std::process::ExitCode;

use dlm_locks::{ConnectOptions, Lockspace, Servers};
use glockwork_bench::{BenchArguments, BenchError, measure, serve_echo};

use crate::error::CommandError;
use crate::signals::until_interrupted;
use crate::{output, own_sessions};

pub(crate) async fn run(
    servers: &Servers,
    arguments: &BenchArguments,
) -> Result<ExitCode, CommandError> {
    if arguments.echo {
        serve_echo().await.map_err(BenchError::Io)?;
        return Ok(ExitCode::SUCCESS);
    }
    // A signal drops this future, which kills the servers that the benchmark has started.
    let ended = until_interrupted(async {
        let document = measure(servers, arguments, Vec::new(), open).await?;
        dlm_admin::internal::warn_of_debug_build();
        output::report(arguments.json, &document, || document.to_string())
    })
    .await;
    if arguments.start.is_none() {
        own_sessions::close_all().await;
    }
    ended
}

async fn open(options: ConnectOptions, lockspace: &str) -> Result<Lockspace, CommandError> {
    own_sessions::open_lockspace(&own_sessions::connect(options).await?, lockspace).await
}
