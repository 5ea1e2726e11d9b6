//! Turns `fs-node mount` or `fs-node freeze` into a daemon, once the mount is usable or the volume is frozen.
//!
//! Until then the daemon shares the caller's terminal and process group, so its errors and Ctrl-C need no forwarding.

use std::fs::File;
use std::io::{self, PipeWriter, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;
use std::{env, process};

use anyhow::{bail, ensure};
use rustix::process::{
    Signal, WaitOptions, getpid, getppid, set_parent_process_death_signal, setsid, waitpid,
};

use super::kernel;

/// A line is dropped if syslog does not take it within this time. Syslog's own files may be on this mount.
const SYSLOG_WAIT_MAX: Duration = Duration::from_millis(100);

/// The daemon's pipe to its parent: the process that the user has started and waits for.
pub(crate) struct Caller(PipeWriter);

impl Caller {
    /// Forks, and returns in the child. The parent waits until the child calls `release` or ends, and then exits. Call
    /// this before the program starts a thread or opens a file.
    pub(crate) fn fork() -> anyhow::Result<Self> {
        kernel::close_inherited();
        let (mut reader, writer) = io::pipe()?;
        let parent = getpid();
        let Some(child) = kernel::fork()? else {
            set_parent_process_death_signal(Some(Signal::TERM))?;
            ensure!(getppid() == Some(parent), "interrupted");
            return Ok(Self(writer));
        };
        drop(writer);
        if reader.read_exact(&mut [0]).is_ok() {
            process::exit(0);
        }
        let ended = waitpid(Some(child), WaitOptions::empty())?;
        match ended.and_then(|(_, status)| status.exit_status()) {
            None | Some(0) => bail!("a signal ended the daemon before it was ready; try again"),
            Some(code) => process::exit(code),
        }
    }

    /// Lets the caller exit successfully, and detaches from it. Call it on the main thread, which has the parent-death
    /// signal.
    pub(crate) fn release(mut self) -> io::Result<()> {
        setsid()?;
        env::set_current_dir("/")?;
        let null = File::options().read(true).write(true).open("/dev/null")?;
        // Standard error becomes syslog's socket. Syslog takes each write as one message, and the "fs-node:" at its
        // start as the tag. A pipe with a forwarding thread would lose the last lines when the process exits.
        let syslog = UnixDatagram::unbound()?;
        syslog.set_write_timeout(Some(SYSLOG_WAIT_MAX))?;
        let errors = match syslog.connect("/dev/log") {
            Ok(()) => syslog.as_fd(),
            Err(_) => null.as_fd(),
        };
        kernel::set_streams([null.as_fd(), null.as_fd(), errors])?;
        set_parent_process_death_signal(None)?;
        self.0.write_all(&[0])
    }
}
