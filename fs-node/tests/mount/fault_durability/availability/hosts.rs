//! Simulates the three hosts of the availability test, each with a lock server and a mount. The test must show that
//! recovery needs no operator, so a simulated host does only what a real host does automatically: it boots if it has
//! power, and it restarts a daemon as our systemd units specify.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};
use std::{env, fs};

use glockwork_testing::programs::program;
use glockwork_testing::servers::{Leases, server};
use glockwork_testing::wait::until;
use rustix::process::{Pid, Signal, kill_process};

use super::network::{HOSTS, Network, endpoint, name};
use crate::stage::{Device, Stage, appender};

const RESTART_AFTER: Duration = Duration::from_secs(1);

/// A fence agent for a power switch. It needs its host's network, and dies with its server. The file `NAME.off` means
/// that a host's power is off, and `NAME.up` that the host still runs.
const AGENT: &str = r#"#!/bin/sh
cd "${0%/*}"
while IFS== read -r key value; do
    case $key in action) action=$value ;; plug) plug=$value ;; esac
done
[ "$action" != metadata ] || exit 0
is_connected() { grep -q 'master switch' "$HOST.port" && kill -0 $PPID; }
is_connected || exit 1
case $action in off | reboot)
    echo "$HOST switches $plug off" >>switch.log
    touch "$plug.off"
    while [ -e "$plug.up" ]; do sleep 0.1; done
    sleep 1
    is_connected || exit 1
esac
case $action in
    on | reboot) rm -f "$plug.off" ;;
    status) [ ! -e "$plug.off" ] || exit 2 ;;
esac
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fence {
    None,
    Power,
    /// The mounts have `--fenced` and the servers no fence command, so a node's death has to be confirmed.
    Confirmation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Server,
    Mount,
}

const UNITS: [Unit; 2] = [Unit::Server, Unit::Mount];

#[derive(Default)]
struct Service {
    process: Option<Child>,
    /// When to start it if it is not running. `None` while it is being stopped or must stay stopped.
    due: Option<Instant>,
    ended: Option<ExitStatus>,
}

#[derive(Default)]
struct Machine {
    is_up: bool,
    stays_down: bool,
    services: [Service; 2],
}

pub(super) struct Host {
    pub(super) device: Device,
    pub(super) dir: PathBuf,
    machine: Mutex<Machine>,
    /// How many times its mount's daemon was started.
    pub(super) mounts: AtomicUsize,
    /// Whether it has gone down since the last check.
    pub(super) went_down: AtomicBool,
}

pub(super) struct Cluster<'a> {
    pub(super) stage: &'a Stage,
    pub(super) network: Network<'a>,
    pub(super) hosts: [Host; 3],
    pub(super) fence: Fence,
    start: Instant,
}

impl Host {
    /// Locks the host's state. Ignores poisoning, because the host must be switched off after a panic too.
    fn machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_up(&self) -> bool {
        self.machine().is_up
    }

    pub(super) fn is_mounted(&self) -> bool {
        rustix::fs::statfs(&self.dir).is_ok_and(|found| found.f_type == libc::FUSE_SUPER_MAGIC)
    }

    pub(super) fn signal(&self, unit: Unit, signal: Signal) {
        if let Some(process) = &self.machine().services[unit as usize].process {
            kill_process(Pid::from_child(process), signal).expect("a child");
        }
    }

    pub(super) fn start(&self, unit: Unit) {
        self.machine().services[unit as usize].due = Some(Instant::now());
    }

    /// Stops a unit, first by `gently` and then by SIGTERM, and returns whether it exited successfully.
    pub(super) fn stop(&self, unit: Unit, gently: impl FnOnce()) -> bool {
        self.machine().services[unit as usize].due = None;
        gently();
        self.signal(unit, Signal::TERM);
        until(&format!("the {unit:?} has stopped"), || {
            self.machine().services[unit as usize].process.is_none()
        });
        let ended = self.machine().services[unit as usize].ended;
        ended.is_some_and(|status| status.success())
    }

    /// Prevents or allows the host's boot.
    pub(super) fn keep_down(&self, stays_down: bool) {
        self.machine().stays_down = stays_down;
    }
}

impl<'a> Cluster<'a> {
    /// Sets the hosts up. Each boots when a thread calls [`Self::run`] for it.
    pub(super) fn new(
        stage: &'a Stage,
        fence: Fence,
        lease: Duration,
        is_busy: bool,
    ) -> Option<Self> {
        let hosts = HOSTS.map(|host| {
            let dir = stage.path(&name(host));
            fs::create_dir(&dir).unwrap();
            Some(Host {
                device: stage.device()?,
                dir,
                machine: Mutex::default(),
                mounts: AtomicUsize::new(0),
                went_down: AtomicBool::new(false),
            })
        });
        let [Some(a), Some(b), Some(c)] = hosts else {
            return None;
        };
        let peers = HOSTS.map(|host| format!("{}={}", host + 1, endpoint(host)));
        let mut settings = format!(
            "peer = {peers:?}\ninsecure = true\nsession-lease-ms = {}\n",
            lease.as_millis()
        );
        // With the default server lease, a busy machine has little time left between failovers.
        if is_busy {
            settings += &format!("server-lease-ms = {}\n", lease.as_millis() / 3);
        }
        if fence == Fence::Power {
            let agent = stage.path("agent");
            fs::write(&agent, AGENT).unwrap();
            fs::set_permissions(&agent, PermissionsExt::from_mode(0o755)).unwrap();
            settings.extend(HOSTS.map(|host| {
                let (name, id) = (name(host), host + 1);
                format!("[[fence]]\nmachine = {name:?}\nserver = {id}\nagent = {agent:?}\noptions.plug = {name:?}\n")
            }));
        }
        fs::write(stage.path("settings"), settings).unwrap();
        Some(Self {
            stage,
            network: Network::new(stage),
            hosts: [a, b, c],
            fence,
            start: Instant::now(),
        })
    }

    /// Prints a text, and adds its first line to the daemons' logs.
    pub(super) fn note(&self, text: &str) {
        let seconds = self.start.elapsed().as_secs_f32();
        let line = format!("{:?} {seconds:6.1} s: {text}", self.fence);
        println!("{line}");
        let line = line.lines().next().unwrap_or_default();
        for (host, unit) in HOSTS
            .into_iter()
            .flat_map(|host| UNITS.map(|unit| (host, unit)))
        {
            let _ = appender(&self.log(host, unit)).write_all(format!("== {line}\n").as_bytes());
        }
    }

    pub(super) fn log(&self, host: usize, unit: Unit) -> PathBuf {
        self.file(host, &format!("{unit:?}.log").to_lowercase())
    }

    fn file(&self, host: usize, ending: &str) -> PathBuf {
        self.stage.path(&format!("{}.{ending}", name(host)))
    }

    /// Acts as a host's power supply and systemd while `goes_on` returns true. The host then ends, which unblocks all
    /// callers.
    pub(super) fn run(&self, host: usize, goes_on: impl Fn() -> bool) {
        while goes_on() {
            let mut machine = self.hosts[host].machine();
            match (machine.is_up, self.file(host, "off").exists()) {
                (true, true) => {
                    self.note(&format!("the power switch turns {} off", name(host)));
                    self.halt(host, &mut machine);
                }
                (true, false) => {
                    for (unit, service) in UNITS.into_iter().zip(&mut machine.services) {
                        self.supervise(host, unit, service);
                    }
                }
                (false, false) if !machine.stays_down => {
                    fs::write(self.file(host, "up"), "").unwrap();
                    self.network.set_up(&[host], true);
                    machine.is_up = true;
                    for service in &mut machine.services {
                        service.due = Some(Instant::now());
                    }
                }
                (false, _) => {}
            }
            drop(machine);
            sleep(Duration::from_millis(50));
        }
        self.cut_power(&[host]);
    }

    /// Switches hosts off at one moment, and keeps them down.
    pub(super) fn cut_power(&self, hosts: &[usize]) {
        let machines = hosts.iter().map(|&host| self.hosts[host].machine());
        let mut machines: Vec<_> = machines.collect();
        self.network.set_up(hosts, false);
        machines.iter_mut().for_each(|machine| machine.kill());
        for (&host, machine) in hosts.iter().zip(&mut machines) {
            machine.stays_down = true;
            self.halt(host, machine);
        }
    }

    fn halt(&self, host: usize, machine: &mut Machine) {
        self.hosts[host].went_down.store(true, SeqCst);
        self.network.set_up(&[host], false);
        machine.kill();
        for service in &mut machine.services {
            if let Some(mut process) = service.process.take() {
                service.ended = process.wait().ok();
            }
        }
        self.stage.detach(&self.hosts[host].dir);
        machine.is_up = false;
        let _ = fs::remove_file(self.file(host, "up"));
    }

    fn supervise(&self, host: usize, unit: Unit, service: &mut Service) {
        if let Some(process) = &mut service.process {
            let Some(status) = process.try_wait().expect("a child") else {
                return;
            };
            self.note(&format!(
                "the {unit:?} of {} ends with {status}",
                name(host)
            ));
            let restarts = status.code() != Some(2) && (unit == Unit::Server || !status.success());
            let due = service.due.filter(|_| restarts);
            service.due = due.map(|_| Instant::now() + RESTART_AFTER);
            (service.process, service.ended) = (None, Some(status));
        } else if service.due.is_some_and(|due| due <= Instant::now()) {
            let (mut command, log) = (self.command(host, unit), self.log(host, unit));
            command.stdout(appender(&log)).stderr(appender(&log));
            service.process = Some(command.spawn().expect("the program starts"));
            if unit == Unit::Mount {
                self.hosts[host].mounts.fetch_add(1, SeqCst);
            }
        }
    }

    fn command(&self, host: usize, unit: Unit) -> Command {
        let (name, id) = (name(host), (host + 1).to_string());
        if unit == Unit::Server {
            let mut server = server(Leases::AsShipped, |it| self.network.command(host, it));
            server.args([
                "--config",
                "settings",
                "--id",
                &id,
                "--listen",
                &endpoint(host),
            ]);
            server.arg("--data").arg(self.file(host, "data"));
            server.env("HOST", name);
            return server;
        }
        let mut mount = self.network.command(host, program("fs-node"));
        mount.args("mount --foreground --wait forever --rejoin --allow-faults --name".split(' '));
        mount
            .arg(name)
            .args((host != 1).then_some("--async-direct-io"));
        mount.args((self.fence == Fence::Confirmation).then_some("--fenced"));
        mount.args([&self.hosts[host].device.path, &self.hosts[host].dir]);
        mount.env("GLOCKWORK_SESSIONS", self.file(host, "sessions"));
        mount
    }
}

impl Machine {
    fn kill(&mut self) {
        let processes = self.services.iter_mut().flat_map(|one| &mut one.process);
        processes.for_each(|process| process.kill().expect("a child"));
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        let kept = format!(
            "glockwork-availability-{:?}-{}",
            self.fence,
            std::process::id()
        );
        let kept = env::temp_dir().join(kept);
        let _ = fs::create_dir(&kept);
        for log in self.stage.logs() {
            let _ = fs::copy(&log, kept.join(log.file_name().expect("a name")));
        }
        eprintln!("the logs are kept in {}", kept.display());
    }
}
