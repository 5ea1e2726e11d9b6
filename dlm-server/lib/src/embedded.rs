//! Runs a lock server inside another program.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use glockwork_common::signals::{Signal, Signals};
use glockwork_net::files;
use glockwork_net::tls::renew_on_hangup;
use tracing::{error, info};

use crate::backends::Backends;
use crate::runtime::batching;
use crate::stall;
use crate::tls::Tls;
use crate::vital::Vital;

pub use crate::error::ServeError;
pub use crate::runtime::Server;
pub use crate::settings::Settings;

/// Serves until the process gets SIGINT or SIGTERM. Calls `ready` once, with the address, as soon as clients can
/// connect: immediately for a lone server, and otherwise once its cluster knows it.
///
/// SIGHUP reloads the certificates. The process's soft limit on open files is raised to the hard one. Under heavy load
/// the calling thread runs with the policy `SCHED_BATCH`.
///
/// Creates its own single-threaded runtime: the loop is a single task anyway, and a message that stays on one thread
/// costs a fifth of one that crosses threads.
///
/// If the server's thread stalls permanently, another thread calls `stalled` with the duration of the stall. That
/// function should end the process.
///
/// # Errors
/// [`ServeError`]. Each prints as one line that includes the remedy.
pub fn run(
    settings: &Settings,
    backends: Option<&'static dyn Backends>,
    ready: impl FnOnce(SocketAddr),
    stalled: Option<fn(Duration)>,
) -> Result<(), ServeError> {
    files::raise_limit();
    batching::allow();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ServeError::Runtime)?;
    let result = runtime.block_on(async {
        let mut signals = Signals::listen_even_if_ignored(&[Signal::INT, Signal::TERM])
            .map_err(ServeError::Runtime)?;
        let mut stop_signal = pin!(async {
            match signals.next().await {
                Signal::INT => info!("interrupted"),
                _ => info!("terminated"),
            }
        });
        let mut vital = Vital::default();
        let renewing = renew_on_hangup(settings.tls.as_ref().map(Tls::credentials));
        vital.spawn(
            "reloads certificates",
            renewing.map_err(ServeError::Runtime)?,
        );
        let mut server = tokio::select! {
            started = Server::start(settings, backends) => started?,
            () = &mut stop_signal => return Ok(()),
        };
        if let Some(stalled) = stalled {
            let running = server.running();
            vital.spawn("watches the loop", async move {
                // Before the server is running, the thread reads the storage, which has no time limit.
                running.await;
                let error = stall::watch(stalled).await;
                error!("cannot start a thread: {error}");
            });
            // Let the stall watchdog start before `ready`, which may block.
            tokio::task::yield_now().await;
        }
        let mut ready = Some(ready);
        loop {
            let announced = server.announcement();
            tokio::select! {
                () = &mut stop_signal => {}
                failure = vital.failure() => return Err(failure),
                ended = server.ended() => return ended,
                () = announced, if ready.is_some() => {
                    if let Some(ready) = ready.take() {
                        ready(server.addr());
                    }
                    continue;
                }
            }
            break;
        }
        server.stop().await;
        Ok(())
    });
    runtime.shutdown_timeout(Duration::ZERO);
    result
}

/// Runs a standalone server without a data directory, as [`run`] does. It can listen only on loopback.
///
/// # Errors
/// As [`run`].
pub fn run_in_memory(
    listen: SocketAddr,
    allows_faults: bool,
    ready: impl FnOnce(SocketAddr),
) -> Result<(), ServeError> {
    let settings = Settings {
        faults: allows_faults,
        ..Settings::alone(listen)
    };
    run(&settings, None, ready, None)
}
