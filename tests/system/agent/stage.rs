//! [`Stage`], the fixture for tests of `dlm agent`, the daemon that holds locks for a host's programs. It runs lock
//! servers and agents, each of which represents a machine, and links C programs against our libdlm.

use std::ffi::OsStr;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::{env, fs};

use dlm_core::{Mode, RequestFlags};
use dlm_socket::{Call, Handle, Kind};
use glockwork_testing::needs::has_program;
use glockwork_testing::repository;
pub(crate) use glockwork_testing::servers::LONG_LEASE_MS;
use glockwork_testing::servers::Leases;
use rustix::io::Errno;
use serde_json::Value;
use tests::process::{Process, Servers, output, run, until};
use tokio::process::Command;

pub(crate) struct Stage {
    pub(crate) servers: Servers,
    /// The agents' `GLOCKWORK_LINK`: their transport to the servers, "plain" or "grpc".
    pub(crate) link: &'static str,
}

pub(crate) struct Agent {
    pub(crate) process: Process,
    pub(crate) directory: PathBuf,
    command: Command,
}

impl Stage {
    /// Starts servers at which an agent dies with its lease, even if nobody needs its locks.
    pub(crate) async fn new(count: usize, lease_ms: u32) -> Self {
        let settings = concat!(env!("CARGO_MANIFEST_DIR"), "/system/agent/no-silence.toml");
        Self::with_flags(count, lease_ms, &["--config", settings]).await
    }

    pub(crate) async fn with_flags(count: usize, lease_ms: u32, flags: &[&str]) -> Self {
        let arguments = [&["--allow-faults"], flags].concat();
        let stage = Self {
            servers: Servers::with(Leases::Of(lease_ms), count, &arguments).await,
            link: "plain",
        };
        // Some tests act as another user.
        fs::set_permissions(stage.servers.dir(), PermissionsExt::from_mode(0o755)).unwrap();
        fs::create_dir(stage.path("lib")).unwrap();
        let built = env::current_exe().unwrap();
        for name in ["libdlm", "libdlm_lt"] {
            let library = stage.path(&format!("lib/{name}.so.3"));
            fs::copy(built.with_file_name(format!("{name}.so")), &library).unwrap();
            symlink(library, stage.path(&format!("lib/{name}.so"))).unwrap();
        }
        stage
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.servers.dir().join(name)
    }

    pub(crate) fn dlm(&self, arguments: &str) -> Command {
        let mut command = self.servers.dlm_command();
        command.env("GLOCKWORK_LINK", self.link);
        command.env("GLOCKWORK_SESSIONS", self.path("sessions"));
        command.args(arguments.split(' '));
        command
    }

    /// Repeats a `dlm` command until it prints `words`.
    pub(crate) async fn until_dlm_says(&self, arguments: &str, words: &str) {
        let says = async || run(&mut self.dlm(arguments)).await.contains(words);
        until(words, says).await;
    }

    /// Starts the agent of the machine `name`, and waits until it has a session.
    pub(crate) async fn agent(&self, name: &str, flags: &[&str]) -> Agent {
        let directory = self.path(name);
        let mut command = self.dlm(&format!("agent --name {name}"));
        command.env("GLOCKWORK_AGENT", &directory).args(flags);
        (self.servers.lease_faults()).prepare_holder(name, command.as_std_mut());
        let process = Process::start(name, &mut command, &directory.with_extension("log"));
        let agent = Agent {
            process: process.unwrap(),
            directory,
            command,
        };
        agent.until_it_says("has session", 1).await;
        agent
    }

    /// Prepares a program that uses our libraries and this agent.
    pub(crate) fn program(&self, agent: &Agent, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.env("GLOCKWORK_AGENT", &agent.directory);
        command.env("LD_LIBRARY_PATH", self.path("lib"));
        command.current_dir(self.servers.dir());
        command
    }

    pub(crate) fn start(&self, name: &str, command: &mut Command) -> Process {
        Process::start(name, command, &self.path(&format!("{name}.log"))).unwrap()
    }

    /// Compiles a program with the distribution's `libdlm.h`. Returns `None` if the machine lacks that.
    pub(crate) async fn compile(&self, source: &str, flags: &str) -> Option<PathBuf> {
        if !has_program(
            "libdlm-dev",
            "echo '#include <sys/types.h>\n#include <libdlm.h>' | cc -E -",
        ) {
            return None;
        }
        let program = self.path(&format!("program{}", flags.replace(' ', "")));
        let mut cc = Command::new("cc");
        cc.arg(repository(source)).arg("-o").arg(&program);
        run(cc.arg("-L").arg(self.path("lib")).args(flags.split(' '))).await;
        Some(program)
    }

    /// Kills a server, starts it again, and waits until its slots have recovered.
    pub(crate) async fn crash_server(&mut self, server: usize) {
        let incarnation =
            |status: &Value| status["cluster"]["servers"][server - 1]["incarnation"].as_u64();
        let before = incarnation(&self.servers.status(server).await.unwrap());
        self.servers.crash(server).await;
        let has_recovered = |status: &Value| {
            incarnation(status) > before && status["cluster"]["slots"]["serving"] == 256
        };
        self.servers
            .until(server, "has recovered", has_recovered)
            .await;
    }

    /// Cuts a machine off from all servers.
    pub(crate) async fn cut(&self, machine: &str) {
        for server in self.servers.numbers() {
            run(&mut self.dlm(&format!("fault partition {server},{machine}"))).await;
        }
    }

    pub(crate) async fn heal(&self) {
        run(&mut self.dlm("fault heal")).await;
    }

    /// Ends the long lease of an agent that is cut off or has ended, first by its own clock and then at the leader.
    pub(crate) fn end_lease(&self, name: &str) {
        let faults = self.servers.lease_faults();
        faults.skip(name, LONG_LEASE_MS);
        faults.expire(name);
    }

    /// Waits until the cluster has declared a session dead, and returns its number.
    pub(crate) async fn until_dead(&self, name: &str) -> u64 {
        let mut found = None;
        until("the session is dead", async || {
            let status = output(&mut self.dlm("status --json")).await.stdout;
            let status: Value = serde_json::from_slice(&status).unwrap_or_default();
            let mut sessions = status["sessions"].as_array().into_iter().flatten();
            let dead = sessions.find(|it| it["name"] == name && it["dead"] == true);
            found = dead.and_then(|it| it["session"].as_u64());
            found.is_some()
        })
        .await;
        found.unwrap()
    }

    /// Waits until the session is dead, and confirms that its machine is fenced.
    pub(crate) async fn fence(&self, name: &str) {
        let session = self.until_dead(name).await;
        run(&mut self.dlm(&format!("fence confirm {session}"))).await;
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        let files = fs::read_dir(self.servers.dir())
            .into_iter()
            .flatten()
            .flatten();
        for file in files.filter(|_| std::thread::panicking()) {
            if file.path().extension().is_some_and(|end| end == "log") {
                let log = fs::read_to_string(file.path()).unwrap_or_default();
                let lines = Vec::from_iter(log.lines());
                let last = lines[lines.len().saturating_sub(20)..].join("\n");
                eprintln!("--- {}\n{last}", file.file_name().display());
            }
        }
    }
}

impl Agent {
    pub(crate) async fn until_it_says(&self, words: &str, times: usize) {
        until(words, async || {
            self.process.log().matches(words).count() >= times
        })
        .await;
    }

    /// Starts the agent again after it has ended, and waits until it has a session.
    pub(crate) async fn start_again(&mut self) {
        let sessions = self.process.log().matches("the agent of").count();
        let log = self.directory.with_extension("log");
        self.process = Process::start("agent", &mut self.command, &log).unwrap();
        self.until_it_says("the agent of", sessions + 1).await;
    }

    /// Kills the agent, and starts it again.
    pub(crate) async fn crash(&mut self) {
        self.process.kill().await;
        self.start_again().await;
    }

    pub(crate) fn open(&self, kind: Kind, lockspace: &str) -> Result<Handle, Errno> {
        let call = Call {
            name: lockspace.into(),
            mode: 0o600,
            ..Call::of(kind)
        };
        Handle::open(&self.directory, call)
    }

    pub(crate) fn release(&self, lockspace: &str, flags: u32) -> Result<(), Errno> {
        let call = Call {
            name: lockspace.into(),
            flags,
            ..Call::of(Kind::Release)
        };
        dlm_socket::call(&self.directory, call).map(drop)
    }
}

/// Makes a call that waits, and returns the lock's number if its status is 0 or EUNLOCK.
pub(crate) fn wait_for(handle: &Handle, mut call: Call) -> Result<u32, Errno> {
    call.waits = true;
    let reply = handle.call(call, &mut |_| {}, None)?;
    match reply.completion.unwrap().status {
        0 | dlm_socket::EUNLOCK => Ok(reply.lock),
        status => Err(Errno::from_raw_os_error(status)),
    }
}

pub(crate) fn request(name: &str, mode: Mode, flags: RequestFlags) -> Call {
    Call {
        name: name.into(),
        mode: mode as u32,
        flags: flags.bits(),
        ..Call::of(Kind::Lock)
    }
}

pub(crate) fn try_lock(handle: &Handle, name: &str) -> Result<u32, Errno> {
    wait_for(handle, request(name, Mode::Ex, RequestFlags::NOQUEUE))
}

pub(crate) fn unlock(handle: &Handle, lock: u32) -> Result<u32, Errno> {
    wait_for(
        handle,
        Call {
            lock,
            ..Call::of(Kind::Unlock)
        },
    )
}
