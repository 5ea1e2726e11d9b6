//! `fs-node requests`, which asks a mount's daemon for its pending requests, or prints requests as they complete. It
//! sends no request to the mount itself, so it works even if the mount hangs.

use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::path::{self, Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail};
use fs_node::internal::{Answered, Asked, Listing, Wait};
use glockwork_common::terminal::Stderr;

use crate::commands::cli::RequestsArgs;
use crate::commands::host::daemons::{Daemon, Field};
use crate::commands::host::directory;
use crate::commands::service::requests::{FOLLOW, LIST, REQUEST_READERS_MAX};

/// How long the command waits for the daemon's first line.
const DAEMON_WAIT_MAX: Duration = Duration::from_secs(10);

pub(crate) fn requests(args: &RequestsArgs) -> anyhow::Result<ExitCode> {
    let (daemon, shown) = (find(&args.directory)?, args.directory.display());
    let mut stream = &daemon.connect().map_err(|error| anyhow!("{shown}: cannot reach its daemon: {error}; the daemon must have finished mounting, have the same version as \
         this command, and run in this network namespace"))?;
    stream.set_read_timeout(Some(DAEMON_WAIT_MAX))?;
    // If the daemon has rejected the connection, the following read reports that.
    let _ = stream.write_all(&[if args.follow { FOLLOW } else { LIST }]);
    let mut lines = BufReader::new(stream).lines();
    let first = match lines.next() {
        Some(Ok(line)) => line,
        Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => bail!(
            "{shown}: its daemon has not responded for {} s; check with ps whether it is stopped",
            DAEMON_WAIT_MAX.as_secs()
        ),
        _ => bail!(
            "{shown}: its daemon has closed the connection; it serves only {REQUEST_READERS_MAX} of these commands at once"
        ),
    };
    if args.follow {
        stream.set_read_timeout(None)?;
        Stderr::line(format_args!(
            "fs-node: following {shown}; press Ctrl-C to stop"
        ));
    }
    for line in [Ok(first)].into_iter().chain(lines) {
        let text = match line? {
            line if line.is_empty() => continue,
            line if args.json => line,
            line if args.follow => answered(&serde_json::from_str(&line)?),
            line => listing(&serde_json::from_str(&line)?),
        };
        match writeln!(io::stdout(), "{text}") {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => break,
            printed => printed?,
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Finds the daemon of the mount that contains this path. Resolving a path within a mount can hang, so the path is
/// resolved only as a last resort.
fn find(given: &Path) -> anyhow::Result<Daemon> {
    let of_mount = |at: &Path| {
        let identity = directory::mounted_on(at)?;
        Daemon::all().find(|it| it.get(Field::Identity).as_ref() == Some(&identity))
    };
    let plain = PathBuf::from_iter(path::absolute(given)?.components());
    if !plain.iter().any(|name| name == "..")
        && let Some(daemon) = plain.ancestors().find_map(of_mount)
    {
        return Ok(daemon);
    }
    let resolved = directory::resolve(given)?;
    // The mount may already be detached, because the operation that hangs may be an unmount.
    let detached = || Daemon::all().find(|it| it.has(Field::Directory, &resolved));
    resolved.ancestors().find_map(of_mount).or_else(detached).ok_or_else(|| anyhow!("{}: no mount daemon is visible there; run this as root, on a mount that findmnt -t fuse.glockwork,fuseblk.glockwork lists", given.display()))
}

fn listing(listing: &Listing) -> String {
    let mut lines = Vec::new();
    for request in &listing.requests {
        lines.push(line(request.age_us, &request.asked));
        let waits = request
            .waits
            .iter()
            .map(|it| format!("waits for {}", wait(it)));
        let none = request
            .waits
            .is_empty()
            .then(|| "is running, or waits for another request".into());
        lines.extend(
            waits
                .chain(none)
                .map(|text| format!("{:14}{}", "", escaped(&text))),
        );
    }
    if listing.left_out > 0 {
        lines.push(format!(
            "{} newer requests are not shown.",
            listing.left_out
        ));
    }
    if lines.is_empty() {
        lines.push("No requests are pending.".into());
    }
    for call in &listing.kernel_calls {
        lines.push(format!(
            "{:>12}  the daemon waits for the kernel to {}: {}",
            seconds(call.age_us),
            call.to,
            escaped(&call.path)
        ));
    }
    lines.join("\n")
}

fn wait(wait: &Wait) -> String {
    match wait {
        Wait::Pause => "the end of the mount's pause".into(),
        Wait::Freeze => "the end of a freeze".into(),
        Wait::Lock { lock, blockers, .. } if blockers.is_empty() => {
            format!("{lock}; no lock server has reported a holder")
        }
        Wait::Lock { lock, blockers, .. } => format!("{lock}, {}", blockers.join(", ")),
        Wait::Kernel { to } => format!("the kernel to {to}"),
        Wait::Memory => "memory, which other reads or writes are using".into(),
        Wait::Disk { age_us } => format!(
            "no lock; a disk request has been pending for {}",
            seconds(*age_us)
        ),
    }
}

fn answered(answered: &Answered) -> String {
    let result = match answered.errno {
        0 => "ok".into(),
        errno => io::Error::from_raw_os_error(errno).to_string(),
    };
    let line = format!("{}: {result}", line(answered.took_us, &answered.asked));
    match answered.missed {
        0 => line,
        missed => {
            format!("{missed} requests are missing, because this reader is too slow.\n{line}")
        }
    }
}

fn line(us: u64, asked: &Asked) -> String {
    let program = asked.program.as_deref().unwrap_or("-");
    escaped(&format!(
        "{:>12}  {program} {} {}",
        seconds(us),
        asked.kind,
        asked.path
    ))
}

fn seconds(us: u64) -> String {
    format!("{}.{:06} s", us / 1_000_000, us % 1_000_000)
}

/// Escapes a name, so that it can neither forge an output line nor send control sequences to the terminal.
fn escaped(text: &str) -> String {
    let escape = |it: char| match it.is_control() {
        true => it.escape_default().to_string(),
        false => it.to_string(),
    };
    text.chars().map(escape).collect()
}
