//! `fs-node freeze` and `fs-node thaw`: stop and resume all nodes' writes to a volume, like `fsfreeze` for a whole
//! cluster.
//!
//! A copy of the device is consistent only if no node writes while the copy is taken. The nodes cannot each stop at
//! once, because a node that is still flushing may need a glock that a frozen node can no longer release. A freeze
//! therefore consists of several steps ([`Step`]), and all nodes finish one step before any node begins the next.
//!
//! The steps are coordinated through the lock manager. Every node holds one lock in PR for each step. For each step in
//! order:
//!
//! 1. This command requests the step's lock in EX.
//! 2. Each node receives a blocking callback, does the work of the step, and unlocks.
//! 3. The command is granted the lock, and so knows that all nodes have finished the step.
//!
//! The nodes thaw when the command releases the locks, or when the time limit expires. `node/freeze.rs`
//! implements the nodes' side, and [`journals`] checks that the volume really was frozen.

mod journals;

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use dlm_admin::inspect;
use dlm_admin::nodes::nodes_lockspace;
use dlm_locks::{
    Client, ConnectOptions, Guard, LockError, Lockspace, Mode, Owner, RequestFlags, Servers,
};
use fs_node::node::freeze::{LIMIT, Step};
use fs_node::store::{is_lone_session, process_name};
use fs_node_laboratory::program::EXIT_INTERRUPTED;
use glockwork_common::signals::{INTERRUPTS, Signals};
use glockwork_common::terminal::Stderr;
use glockwork_volume::{Access, Device};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep_until, timeout};

use self::journals::{Mark, Marks};
use crate::commands::cli::{FreezeArgs, FrozenArgs};
use crate::commands::config;
use crate::commands::host::background::Caller;

/// The *freezer*, the session of `fs-node freeze`, holds this lock in EX. `thaw` requests the lock, and reads from its
/// value block whether the volume has stayed frozen.
const FREEZER: &str = "freezer";
/// The content of the freezer lock's value block if the volume has stayed frozen until the thaw.
const HELD: [u8; 1] = [1];

/// How long the freezer waits for the servers once the freeze is over, or has failed.
const SERVER_WAIT_MAX: Duration = Duration::from_secs(5);

/// The advice at the end of the error message for a freeze that ended early.
const COPY_WARNING: &str = "do not trust a copy that was taken during this freeze";

/// A session with the lock servers of a volume.
struct Session {
    servers: Servers,
    client: Client,
    lockspace: String,
    nodes: Lockspace,
}

/// Why a freeze ends.
enum End {
    /// The user's command has ended.
    Done(ExitStatus),
    /// `fs-node thaw` has requested the end.
    Thaw,
    Signal,
    Failed(anyhow::Error),
}

/// The time limit, and the signals that end a freeze.
struct StopConditions {
    seconds: u32,
    until: Instant,
    signals: Signals,
}

/// Freezes the volume, and runs the user's command, or lets the foreground process exit and waits for `thaw`.
pub(crate) async fn freeze(args: &FreezeArgs, caller: Option<Caller>) -> anyhow::Result<ExitCode> {
    let lockspace = lockspace_of(&args.frozen)?;
    // Use an absolute path, because the background process changes its working directory.
    let before = Marks::read(&std::path::absolute(&args.frozen.volume)?)?;
    ensure!(
        !before
            .all
            .iter()
            .any(|mark| !mark.is_clean && is_lone_session(mark.session)),
        "{}: it is mounted with --alone, which cannot freeze; unmount it, or mount it with a lock server",
        args.frozen.volume.display()
    );
    let session = Session::join(&args.frozen, lockspace).await?;
    let mut child = None;
    let end = hold(&session, args, &before, caller, &mut child).await;
    // This thaws the nodes.
    let _ = timeout(SERVER_WAIT_MAX, session.client.close()).await;
    let code = match end.unwrap_or_else(End::Failed) {
        End::Done(status) => {
            let code = status.code().or_else(|| Some(128 + status.signal()?));
            return Ok(code.map_or(ExitCode::FAILURE, |code| ExitCode::from(code as u8)));
        }
        End::Thaw if child.is_none() => ExitCode::SUCCESS,
        End::Thaw => {
            Stderr::line(format_args!(
                "fs-node: the volume was thawed before the command had ended; {COPY_WARNING}"
            ));
            ExitCode::FAILURE
        }
        End::Signal => {
            Stderr::line("fs-node: interrupted; the volume is thawed");
            if let Some(pid) = child
                .as_ref()
                .and_then(|child| Pid::from_raw(child.id()?.cast_signed()))
            {
                let _ = kill_process(pid, Signal::TERM);
            }
            ExitCode::from(EXIT_INTERRUPTED)
        }
        End::Failed(error) => {
            Stderr::line(format_args!(
                "fs-node: {}: {error}",
                args.frozen.volume.display()
            ));
            ExitCode::FAILURE
        }
    };
    if let Some(mut child) = child {
        // Killing a tool halfway through a snapshot may leave the device suspended.
        let mut stop = StopConditions::new(0)?;
        tokio::select! {
            _ = child.wait() => {}
            _ = stop.signals.next() => {}
        }
    }
    Ok(code)
}

/// Runs a freeze until the nodes may thaw.
async fn hold(
    session: &Session,
    args: &FreezeArgs,
    before: &Marks,
    caller: Option<Caller>,
    child: &mut Option<Child>,
) -> anyhow::Result<End> {
    let mut stop = StopConditions::new(args.timeout)?;
    let (mut guards, mut next) = (Vec::new(), Step::Gather);
    let mut freezer = tokio::select! {
        frozen = session.freeze(args.timeout, &mut guards, &mut next) => frozen?,
        end = stop.reached() => return match end {
            End::Failed(_) => Err(session.explain_delay(next, args.timeout).await),
            end => Ok(end),
        },
    };
    let frozen = before.again().await?;
    if let Some(mark) = frozen.all.iter().find(|mark| !mark.is_clean) {
        return Err(session.explain_dirty(mark).await);
    }
    if let Some((program, arguments)) = args.command.split_first() {
        let spawned = Command::new(program).args(arguments).spawn();
        *child =
            Some(spawned.map_err(|error| anyhow!("cannot run {}: {error}", program.display()))?);
    }
    caller.map(Caller::release).transpose()?;
    let ended = async {
        match child {
            Some(child) => child.wait().await,
            None => std::future::pending().await,
        }
    };
    let end = tokio::select! {
        // Ctrl-C reaches the command too.
        biased;
        end = stop.reached() => return Ok(end),
        status = ended => End::Done(status?),
        asked = freezer.blocked() => match asked {
            Some(_) => End::Thaw,
            None => bail!("the freeze has ended early, because its session was lost; {COPY_WARNING}"),
        },
    };
    ensure!(
        frozen.again().await? == frozen,
        "a node has written to it during the freeze; {COPY_WARNING}"
    );
    // Release the nodes first, so that the next freeze finds them thawed.
    drop(guards);
    if matches!(end, End::Thaw) {
        let _ = timeout(SERVER_WAIT_MAX, freezer.unlock_storing(HELD)).await;
    }
    Ok(end)
}

/// Ends a freeze. Fails unless the volume has stayed frozen until now.
pub(crate) async fn thaw(args: &FrozenArgs) -> anyhow::Result<ExitCode> {
    let session = Session::join(args, lockspace_of(args)?).await?;
    let request = async {
        match session.try_freezer(Mode::Pr).await {
            Err(LockError::TryFailed) => {}
            Ok(_) => bail!(
                "it is not frozen; if it was, the freeze has timed out or was interrupted, so {COPY_WARNING}"
            ),
            Err(error) => return Err(error.into()),
        }
        let guard = session.nodes.lock_with_value(FREEZER, Mode::Pr).await?;
        let value = guard.value();
        let has_held =
            value.is_some_and(|value| value.valid().is_some_and(|it| it.starts_with(&HELD)));
        ensure!(
            has_held,
            "it is thawed, but the freeze had ended early; {COPY_WARNING}"
        );
        Ok(ExitCode::SUCCESS)
    };
    let mut stop = StopConditions::new(0)?;
    let thawed = tokio::select! {
        thawed = request => thawed,
        _ = stop.signals.next() => Ok(ExitCode::from(EXIT_INTERRUPTED)),
    };
    let _ = timeout(SERVER_WAIT_MAX, session.client.close()).await;
    thawed.map_err(|error| anyhow!("{}: {error}", args.volume.display()))
}

fn lockspace_of(args: &FrozenArgs) -> anyhow::Result<String> {
    ensure!(
        !args.volume.is_dir(),
        "{}: name the volume's device or file instead of a directory; findmnt shows it as the source",
        args.volume.display()
    );
    let device = Device::find(&args.volume, Access::Read)?;
    Ok(fs_node::node::lockspace_name(
        args.lockspace.as_deref(),
        device.superblock(),
    ))
}

impl Session {
    async fn join(args: &FrozenArgs, lockspace: String) -> anyhow::Result<Self> {
        let servers = config::secure(args.servers.endpoints.clone(), &args.tls)?;
        let client = Client::connect(ConnectOptions {
            servers: servers.clone(),
            // Name the session as `dlm lock` does, so that a fence command can tell that it is not a node.
            name: process_name(),
        });
        let client = client.await?;
        match client.lockspace(&nodes_lockspace(&lockspace)).await {
            Ok(nodes) => Ok(Self {
                servers,
                client,
                lockspace,
                nodes,
            }),
            Err(error) => {
                let why = client
                    .denial()
                    .map_or_else(|| error.to_string(), |line| line.to_string());
                client.close().await;
                bail!(why)
            }
        }
    }

    /// Requests the freezer's lock with a trylock. The request does not fail merely because a host or its lock server
    /// has died.
    async fn try_freezer(&self, mode: Mode) -> Result<Guard, LockError> {
        let flags = RequestFlags::NOQUEUE | RequestFlags::PATIENT;
        self.nodes.request(FREEZER, mode, flags, Owner(0)).await
    }

    /// Makes all nodes complete all steps, and returns the freezer's lock. `next` is the step in progress.
    async fn freeze(
        &self,
        seconds: u32,
        guards: &mut Vec<Guard>,
        next: &mut Step,
    ) -> anyhow::Result<Guard> {
        let mut freezer = match self.try_freezer(Mode::Ex).await {
            Err(LockError::TryFailed) => {
                bail!("it is frozen already; wait for that freeze to end, or run fs-node thaw")
            }
            tried => tried?,
        };
        freezer.convert_storing(Mode::Ex, [0]).await?;
        let mut limit = self.nodes.lock(LIMIT, Mode::Ex).await?;
        limit
            .convert_storing(Mode::Pr, seconds.to_be_bytes())
            .await?;
        guards.push(limit);
        for step in Step::ALL {
            *next = step;
            let request = self.nodes.lock(step.resource(), Mode::Ex);
            tokio::select! {
                granted = request => guards.push(granted?),
                Some(_) = freezer.blocked() => bail!("it was thawed before all nodes had frozen"),
            }
        }
        Ok(freezer)
    }

    /// Names the nodes that have not completed a step.
    async fn explain_delay(&self, step: Step, seconds: u32) -> anyhow::Error {
        let is_step =
            |one: &inspect::Resource| one.object.name.as_bytes() == step.resource().as_bytes();
        let searching = inspect::search(&self.servers, self.nodes.name(), is_step);
        let found = timeout(SERVER_WAIT_MAX, searching)
            .await
            .ok()
            .and_then(Result::ok);
        let locks = found.iter().flatten().flat_map(|resource| &resource.locks);
        let late = locks.filter(|lock| lock.granted == Some(Mode::Pr));
        let names: Vec<&str> = late.map(|lock| lock.session_name.as_str()).collect();
        let who = if names.is_empty() {
            "its nodes".to_owned()
        } else {
            names.join(", ")
        };
        anyhow!(
            "{who} did not freeze within {seconds} s; look for a dead node in dlm status, or give a longer --timeout"
        )
    }

    /// Explains why the owner of a journal has not frozen.
    async fn explain_dirty(&self, mark: &Mark) -> anyhow::Error {
        let status = timeout(SERVER_WAIT_MAX, inspect::cluster(&self.servers)).await;
        let mut sessions = status
            .into_iter()
            .flatten()
            .flat_map(|status| status.sessions);
        match sessions
            .find(|one| one.session == mark.session && one.lockspaces.contains(&self.lockspace))
        {
            Some(node) if node.is_live() => anyhow!(
                "{} did not freeze; if it runs an earlier version, upgrade or unmount it, and otherwise see its log",
                node.name
            ),
            Some(node) => anyhow!(
                "{} has died, and its journal is not replayed yet; try again once dlm status no longer lists it",
                node.name
            ),
            None => anyhow!(
                "a journal is in use, but not by any node in the lockspace {} at {}; give the --endpoints and \
                 --lockspace that the volume's mounts use, or run fs-node replay if all its nodes have crashed",
                self.lockspace,
                self.servers
            ),
        }
    }
}

impl StopConditions {
    fn new(seconds: u32) -> std::io::Result<Self> {
        Ok(Self {
            seconds,
            until: Instant::now() + Duration::from_secs(seconds.into()),
            signals: Signals::listen_even_if_ignored(&INTERRUPTS)?,
        })
    }

    async fn reached(&mut self) -> End {
        let (until, seconds) = (self.until, self.seconds);
        tokio::select! {
            _ = self.signals.next() => End::Signal,
            () = sleep_until(until) => End::Failed(anyhow!(
                "it has thawed at the time limit of {seconds} s; {COPY_WARNING}, and give a longer --timeout"
            )),
        }
    }
}
