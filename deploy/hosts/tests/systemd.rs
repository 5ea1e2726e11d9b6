//! A mock host within the test's process. Its systemd units are threads, which run the real host service and the real
//! lock server. A disk is a file with a UUID, a generation and one line of test data. A mount consists of a session and
//! the real check of its disk.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Weak, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fs, io, panic};

use anyhow::{Context, Result, ensure};
use dlm_admin::nodes::announce_mount;
use dlm_locks::{Client, ConnectOptions, DEFAULT_PORT};
use dlm_server::embedded::{Server, Settings};
use dlm_server::settings::from_flags;
use glockwork_hosts::volumes::{self, Candidate, Generations, Label, Storage};
use glockwork_hosts::{Machine, PORT, Store, System, service};
use glockwork_testing::servers::{LONG_LEASE_MS, Leases};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::testbed::until;

const HOST: &str = "glockwork-host.service";
const ENABLED: &str = "etc/systemd/system/wants";

thread_local! {
    /// The session of the thread's program.
    static SESSION: RefCell<Option<Client>> = const { RefCell::new(None) };
    /// How many more times the program may call systemctl. The call after those kills the program.
    pub(crate) static SYSTEMCTL_CALLS_LEFT: Cell<u64> = const { Cell::new(u64::MAX) };
}

/// Runs a program until it ends or `stop` does. Closes its session if `stop` says so.
pub(crate) fn run_program<T>(
    program: impl Future<Output = T>,
    stop: impl Future<Output = bool>,
) -> Option<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let is_orderly = tokio::select! {
            ended = Box::pin(program) => return Some(ended),
            is_orderly = stop => is_orderly,
        };
        if let Some(session) = SESSION.take().filter(|_| is_orderly) {
            let _ = timeout(Duration::from_secs(2), session.close()).await;
        }
        None
    })
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) machine: Machine,
    pub(crate) address: String,
    pub(crate) busy: BTreeSet<PathBuf>,
    /// Each mount's unit and device, and a number that tells it from a later mount.
    pub(crate) mounts: BTreeMap<PathBuf, (String, PathBuf, u64)>,
    /// What its commands and units have printed.
    pub(crate) said: String,
    is_on: bool,
    units: BTreeMap<String, (oneshot::Sender<bool>, JoinHandle<()>)>,
}

pub(crate) struct MockHost {
    pub(crate) root: PathBuf,
    state: Mutex<State>,
    this: Weak<Self>,
}

impl MockHost {
    pub(crate) fn new(root: PathBuf) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            root,
            state: Mutex::default(),
            this: this.clone(),
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(crate) fn store(&self) -> Store {
        Store::new(&self.root, self.this.upgrade().unwrap())
    }

    pub(crate) fn place(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    pub(crate) fn boot(&self) {
        fs::create_dir_all(self.place(ENABLED)).unwrap();
        self.state().is_on = true;
        let enabled = fs::read_dir(self.place(ENABLED)).unwrap();
        let mut units =
            Vec::from_iter(enabled.map(|one| one.unwrap().file_name().into_string().unwrap()));
        units.sort_by_key(|unit| unit != HOST);
        units.iter().for_each(|unit| self.start(unit));
    }

    pub(crate) fn cut_power(&self) {
        self.state().is_on = false;
        let units = Vec::from_iter(self.state().units.keys().cloned());
        units.iter().for_each(|unit| self.stop(unit, false));
    }

    fn is_running(&self, unit: &str) -> bool {
        self.state()
            .units
            .get(unit)
            .is_some_and(|(_, thread)| !thread.is_finished())
    }

    fn start(&self, unit: &str) {
        let ((stop, stopped), (ready, is_ready)) = (oneshot::channel(), mpsc::channel());
        let (this, name, mut state) = (self.this.upgrade().unwrap(), unit.to_owned(), self.state());
        if !state.is_on
            || state
                .units
                .get(unit)
                .is_some_and(|(_, thread)| !thread.is_finished())
        {
            return;
        }
        let restarting = move || {
            let program = async {
                let mut said = String::new();
                while let Err(why) = this.run_unit(&name, &ready).await {
                    if std::mem::replace(&mut said, format!("{name}: {why:#}")) != said {
                        this.say(&said);
                    }
                    sleep(Duration::from_millis(300)).await;
                }
            };
            run_program(program, async { stopped.await.unwrap_or(false) });
        };
        state
            .units
            .insert(unit.into(), (stop, thread::spawn(restarting)));
        drop(state);
        if unit == HOST {
            let _ = is_ready.recv();
        }
    }

    fn stop(&self, unit: &str, is_orderly: bool) {
        let running = self.state().units.remove(unit);
        if let Some((stop, thread)) = running {
            let _ = stop.send(is_orderly);
            thread.join().unwrap();
        }
        self.state().mounts.retain(|_, mount| mount.0 != unit);
    }

    async fn run_unit(&self, unit: &str, ready: &mpsc::Sender<()>) -> Result<()> {
        let address = self.state().address.clone();
        match unit.split_once('@') {
            Some((_, rest)) => self.mount(unit, rest.trim_end_matches(".service")).await,
            None if unit == HOST => {
                service::run_on(&self.store(), &format!("{address}:{PORT}"), || {
                    ready.send(()).unwrap_or(())
                })
                .await
            }
            None => match self.server_settings() {
                Ok(settings) => Ok(Server::start_with(&settings).await?.ended().await?),
                // The unit does not restart a server whose settings are wrong.
                Err(_) => Ok(()),
            },
        }
    }

    fn server_settings(&self) -> io::Result<Settings> {
        let address = self.state().address.clone();
        let config = self.place("etc/glockwork/dlm-server.toml");
        let mut flags = Leases::LONG.flags();
        flags.extend([
            format!("--config={}", config.display()),
            format!("--listen={address}:{DEFAULT_PORT}"),
            format!("--http-listen={address}:9170"),
        ]);
        let loaded = from_flags(&flags);
        loaded
            .map(|loaded| loaded.settings)
            .map_err(|why| io::Error::other(format!("{why:?}")))
    }

    async fn mount(&self, unit: &str, instance: &str) -> Result<()> {
        let servers = self.store().servers()?;
        let prepared =
            volumes::prepare_with_servers(&self.store(), &servers, &Files, instance).await?;
        ensure!(prepared.is_ok(), "{prepared:?}");
        let text =
            fs::read_to_string(self.place(&format!("run/glockwork-mounts/{instance}.conf")))?;
        let value = |start: &str| {
            text.split_whitespace()
                .find_map(|word| word.strip_prefix(start))
                .context("no value")
        };
        let (device, directory) = (self.place(value("VOLUME=")?), value("DIRECTORY=")?);
        let options = ConnectOptions {
            servers: servers.clone(),
            name: value("--name=")?.into(),
        };
        let (Label { uuid, lockspace }, disk) =
            (Files.label(&device)?, Arc::new(Disk(device.clone())));
        let mut candidate = Candidate {
            uuid,
            lockspace: lockspace.clone(),
            device: value("VOLUME=")?.into(),
            directory: directory.into(),
            is_fenced: text.contains("--fenced"),
            claim: value("--recorded=")?.parse().ok(),
        };
        let reader = Arc::clone(&disk);
        candidate.check(&servers, move |id| reader.read(id)).await?;
        let client = Client::connect(options).await?;
        SESSION.set(Some(client.clone()));
        let _held = (
            client.lockspace(&lockspace).await?,
            announce_mount(&client, &lockspace, directory, None).await?,
        );
        if let Err(error) = candidate.raise(&servers, disk).await {
            client.close().await;
            return Err(error.into());
        }
        self.state()
            .mounts
            .entry(self.place(directory))
            .or_insert_with(|| (unit.into(), device, rand::random()));
        Err(client.ended().await.into())
    }
}

impl System for MockHost {
    fn machine(&self) -> Machine {
        self.state().machine.clone()
    }

    fn has_address(&self, address: &str) -> bool {
        self.state().address == address
    }

    fn check_unit(&self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn systemctl(&self, arguments: &[&str]) -> io::Result<()> {
        if SYSTEMCTL_CALLS_LEFT.replace(SYSTEMCTL_CALLS_LEFT.get().wrapping_sub(1)) == 0 {
            panic::resume_unwind(Box::new("killed"));
        }
        let (verb, unit, is_now) = (
            arguments[0],
            arguments[arguments.len() - 1],
            arguments.contains(&"--now"),
        );
        match verb {
            "enable" => fs::write(self.place(ENABLED).join(unit), "")?,
            "disable" => drop(fs::remove_file(self.place(ENABLED).join(unit))),
            "is-active" if !self.is_running(unit) => return Err(io::Error::other("inactive")),
            "try-restart" if !self.is_running(unit) => return Ok(()),
            _ => {}
        }
        if verb == "stop" || verb.ends_with("restart") || verb == "disable" && is_now {
            self.stop(unit, true);
        }
        if verb.ends_with("start") || verb == "enable" && is_now {
            self.start(unit);
        }
        Ok(())
    }

    fn is_starting(&self, unit: &str) -> bool {
        self.is_running(unit) && self.state().mounts.values().all(|mount| mount.0 != unit)
    }

    fn start_watched(&self, unit: &str) -> io::Result<()> {
        self.systemctl(&["start", unit])?;
        until("the mount has started", || !self.is_starting(unit));
        Ok(())
    }

    fn check_server_settings(&self, _: &Path) -> io::Result<()> {
        self.server_settings().map(drop)
    }

    fn mounted_on(&self, directory: &Path) -> Option<PathBuf> {
        Some(self.state().mounts.get(directory)?.1.clone())
    }

    fn is_busy(&self, directory: &Path) -> bool {
        self.state().busy.contains(directory)
    }

    fn unmount(&self, directory: &Path) -> io::Result<()> {
        if self.is_busy(directory) {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        let mount = self.state().mounts.remove(directory);
        self.stop(&mount.ok_or(io::ErrorKind::InvalidInput)?.0, true);
        Ok(())
    }

    fn set_immutable(&self, _: &Path, _: bool) -> io::Result<()> {
        Ok(())
    }

    fn cover(&self, _: &Path) -> io::Result<()> {
        unreachable!("all directories can be made immutable")
    }

    fn close_on_signal(&self, client: &Client) -> io::Result<()> {
        SESSION.set(Some(client.clone()));
        Ok(())
    }

    fn patience(&self) -> Duration {
        // The removal of a host that is off waits for its leases.
        Duration::from_millis(LONG_LEASE_MS.into()) + Duration::from_secs(15)
    }

    fn say(&self, line: &str) {
        println!("  {}: {line}", self.machine().hostname);
        self.state().said += line;
    }
}

pub(crate) struct Disk(pub(crate) PathBuf);

impl Disk {
    /// Reads or changes the UUID, the record's id, the generation and the word.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut [String; 4]) -> T) -> io::Result<T> {
        static ATOMIC: Mutex<()> = Mutex::new(());
        let (_only, text) = (ATOMIC.lock(), fs::read_to_string(&self.0)?);
        let before = std::array::from_fn(|at| text.lines().nth(at).unwrap_or_default().to_owned());
        let mut lines = before.clone();
        let result = work(&mut lines);
        if lines != before {
            fs::write(&self.0, lines.join("\n"))?;
        }
        Ok(result)
    }
}

fn generation_in([_, own, generation, _]: &[String; 4], id: u64) -> u64 {
    if *own == id.to_string() {
        generation.parse().unwrap()
    } else {
        0
    }
}

impl Generations for Disk {
    fn read(&self, id: u64) -> io::Result<u64> {
        self.with(|lines| generation_in(lines, id))
    }

    fn write(&self, id: u64, generation: u64) -> io::Result<()> {
        self.with(|lines| {
            [lines[1], lines[2]] =
                [id, generation.max(generation_in(lines, id))].map(|it| it.to_string())
        })
    }
}

/// Returns the file that contains `on` or `off` if a disk supports reservations.
pub(crate) fn reservations_of(device: &Path) -> PathBuf {
    let disk = device.canonicalize().unwrap_or_default();
    disk.with_extension("reservations")
}

pub(crate) struct Files;

impl Storage for Files {
    fn label(&self, device: &Path) -> Result<Label> {
        let uuid = Disk(device.into()).with(|[uuid, ..]| uuid.clone())?;
        ensure!(!uuid.is_empty(), "no volume");
        Ok(Label {
            lockspace: uuid.clone(),
            uuid,
        })
    }

    fn generation(&self, device: &Path, id: u64) -> Result<Option<u64>> {
        Ok(Some(Disk(device.into()).read(id)?))
    }

    fn create(&self, device: &Path, _: usize, _: &Client) -> Result<()> {
        assert!(self.label(device).is_err(), "a volume is made twice");
        Ok(fs::write(device, format!("{:x}", rand::random::<u64>()))?)
    }

    fn has_reservations(&self, device: &Path) -> Result<bool> {
        Ok(fs::read(reservations_of(device)).is_ok_and(|state| state == b"on"))
    }

    fn lacks_reservations(&self, device: &Path) -> Option<String> {
        let state = fs::read(reservations_of(device)).unwrap_or_default();
        state.is_empty().then(|| "it is a file".into())
    }

    fn try_reservations(&self, device: &Path) -> Result<Result<(), String>> {
        match self.lacks_reservations(device) {
            Some(why) => Ok(Err(why)),
            None => Ok(Ok(fs::write(reservations_of(device), "on")?)),
        }
    }
}
