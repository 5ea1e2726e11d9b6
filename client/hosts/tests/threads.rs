//! A site whose machines are threads of the test, each with a directory and a loopback address.

use std::collections::BTreeMap;
use std::future::pending;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, thread};

use anyhow::Result;
use dlm_admin::inspect;
use dlm_locks::{Client, ConnectOptions, Guard, Mode};
use glockwork_hosts::health::{self, Seen};
use glockwork_hosts::volumes::{self, Fence};
use glockwork_hosts::{self as hosts, System};
use glockwork_testing::net::free_address;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::site::{Command, NAMES, Outcome, Site, Surgery, unit_of};
use crate::systemd::{CALLS_LEFT, Computer, Disk, Files, run_program};

type Tree = BTreeMap<PathBuf, Vec<u8>>;

pub(crate) struct Threads {
    pub(crate) computers: Vec<Arc<Computer>>,
    snapshots: Mutex<BTreeMap<usize, Tree>>,
    directory: TempDir,
}

pub(crate) fn new_address() -> String {
    free_address().split(':').next().unwrap().into()
}

impl Threads {
    /// Makes the machines, and a cluster of the first `hosts`.
    pub(crate) fn new(hosts: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let computers = NAMES.map(|name| {
            let computer = Computer::new(directory.path().join(name));
            fs::create_dir_all(computer.place("dev/mapper")).unwrap();
            for (disk, parent) in [
                ("a", directory.path()),
                ("b", directory.path()),
                ("spare", directory.path()),
                ("local", &computer.root),
            ] {
                fs::write(parent.join(disk), "").unwrap();
                symlink(parent.join(disk), computer.place("dev/mapper").join(disk)).unwrap();
            }
            let mut state = computer.state();
            (state.machine.hostname, state.machine.hardware) = (name.into(), Some(name.into()));
            state.address = new_address();
            drop(state);
            computer.boot();
            computer
        });
        let site = Self {
            computers: computers.into(),
            snapshots: Mutex::default(),
            directory,
        };
        for (machine, name) in NAMES[..hosts].iter().enumerate() {
            site.must(
                machine,
                &if machine == 0 {
                    Command::Init
                } else {
                    site.invitation(0, name)
                },
            );
        }
        site
    }

    fn mounted(&self, machine: usize, directory: &str) -> Disk {
        let computer = &self.computers[machine];
        Disk(computer.mounted_on(&computer.place(directory)).unwrap())
    }

    pub(crate) fn edit(&self, machine: usize, path: &str, change: impl FnOnce(String) -> String) {
        fs::write(
            self.computers[machine].place(path),
            change(self.read(machine, path).unwrap()),
        )
        .unwrap();
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.computers
            .iter()
            .for_each(|computer| computer.cut_power());
    }
}

async fn execute(computer: &Computer, command: &Command) -> Result<String> {
    let (store, address) = (&computer.store(), computer.state().address.clone());
    match command {
        Command::Init => hosts::init(store, Some(&address)).await,
        Command::Invite(name) => Ok(hosts::invite(store, name, Duration::from_secs(3600))
            .await?
            .to_string()),
        Command::Join(token) => hosts::join(store, &token.parse().unwrap(), Some(&address)).await,
        Command::Remove { host, is_off } => hosts::remove(store, host, *is_off).await,
        Command::Reset => hosts::reset(store),
        Command::Address(wanted) => hosts::change_addresses(store, wanted).await,
        Command::Add(wanted) => volumes::add(store, &store.servers()?, &Files, wanted).await,
        Command::Replace(wanted) => {
            volumes::replace(store, &store.servers()?, &Files, wanted).await
        }
        Command::RemoveVolume(directory) => volumes::remove(store, Some(directory)).await,
        Command::Status => {
            let servers = store.servers()?;
            let overview = inspect::overview(&servers).await.ok();
            let seen = overview.as_ref().map(|overview| Seen {
                overview,
                mounts: None,
            });
            Ok(serde_json::to_string(&health::assess(
                store, &servers, seen,
            ))?)
        }
        Command::TryLock => with_lock(computer, |_, _| String::new()).await,
    }
}

async fn with_lock<T>(computer: &Computer, work: impl FnOnce(&Client, &Guard) -> T) -> Result<T> {
    let options = ConnectOptions {
        servers: computer.store().servers()?,
        name: computer.machine().hostname + ":1",
    };
    let client = timeout(Duration::from_secs(3), Client::connect(options)).await??;
    let locking = async {
        anyhow::Ok(
            client
                .lockspace("default")
                .await?
                .try_lock("walk", Mode::Ex)
                .await?,
        )
    };
    let done = locking.await.map(|guard| work(&client, &guard));
    client.close().await;
    done
}

fn read_tree(root: &Path, path: &Path, tree: &mut Tree) {
    match fs::read_dir(root.join(path)) {
        Ok(entries) => {
            entries.for_each(|one| read_tree(root, &path.join(one.unwrap().file_name()), tree))
        }
        Err(_) => tree.extend(fs::read(root.join(path)).map(|bytes| (path.into(), bytes))),
    }
}

fn tree_of(computer: &Computer, paths: [&str; 2]) -> Tree {
    let mut tree = Tree::new();
    paths
        .iter()
        .for_each(|path| read_tree(&computer.root, path.as_ref(), &mut tree));
    tree
}

impl Site for Threads {
    fn start(&self, machine: usize, command: &Command, interruption: Option<u64>) -> Outcome {
        let program = || {
            // Half of the interruptions kill the command between two of its steps, and half are Ctrl-C while it waits.
            CALLS_LEFT.set(
                interruption
                    .filter(|at| at % 2 == 0)
                    .map_or(u64::MAX, |at| at / 2 % 3),
            );
            run_program(execute(&self.computers[machine], command), async {
                match interruption.filter(|at| at % 2 == 1) {
                    Some(at) => sleep(Duration::from_millis(at % 400)).await,
                    None => pending().await,
                }
                true
            })
        };
        let ended = thread::scope(|scope| scope.spawn(program).join()).unwrap_or_else(|why| {
            assert_eq!(why.downcast_ref(), Some(&"killed"));
            None
        });
        ended
            .ok_or("interrupted")?
            .map_err(|why| format!("{why:#}"))
    }

    fn power_on(&self, machine: usize) {
        self.computers[machine].boot();
    }

    fn cut_power(&self, machine: usize) {
        self.computers[machine].cut_power();
    }

    fn operate(&self, machine: usize, surgery: &Surgery) {
        let computer = &self.computers[machine];
        let delete = |path| drop(fs::remove_dir_all(computer.place(path)));
        match surgery {
            Surgery::Snapshot => drop(
                self.snapshots
                    .lock()
                    .unwrap()
                    .insert(machine, tree_of(computer, ["etc", "var"])),
            ),
            Surgery::Wipe => ["etc", "var"].into_iter().for_each(delete),
            Surgery::WipeServer => delete("var"),
            Surgery::Rename(name) => computer.state().machine.hostname.clone_from(name),
            Surgery::Restore(original) => {
                self.operate(machine, &Surgery::Wipe);
                let [old, new] =
                    [*original, machine].map(|one| self.computers[one].root.to_str().unwrap());
                for (path, bytes) in &self.snapshots.lock().unwrap()[original] {
                    let (path, text) = (computer.root.join(path), str::from_utf8(bytes));
                    fs::create_dir_all(path.parent().unwrap()).unwrap();
                    fs::write(
                        path,
                        text.map_or_else(|_| bytes.clone(), |text| text.replace(old, new).into()),
                    )
                    .unwrap();
                }
            }
            Surgery::Detach(name) => fs::rename(
                computer.place("dev/mapper").join(name),
                computer.place("late"),
            )
            .unwrap(),
            Surgery::SwapDisks(one, other) => {
                let parent = computer.place("dev/mapper");
                for (old, new) in [(*one, "c"), (other, one), ("c", other)] {
                    fs::rename(parent.join(old), parent.join(new)).unwrap();
                }
            }
        }
    }

    fn set_busy(&self, machine: usize, directory: &str, is_busy: bool) {
        let computer = &self.computers[machine];
        computer.state().busy = is_busy
            .then(|| computer.place(directory))
            .into_iter()
            .collect();
    }

    fn holding(&self, machine: usize, during: &mut dyn FnMut()) -> bool {
        let held = with_lock(&self.computers[machine], |client, guard| {
            during();
            client.lease().is_ok() && !guard.is_lost()
        });
        matches!(run_program(held, pending()), Some(Ok(true)))
    }

    fn disk_on(&self, machine: usize, directory: &str) -> Option<String> {
        let computer = &self.computers[machine];
        let disk = computer
            .mounted_on(&computer.place(directory))?
            .canonicalize()
            .unwrap();
        Some(disk.file_name()?.to_str()?.into())
    }

    fn has_ids(&self, _: usize) -> bool {
        true
    }

    fn attach(&self, machine: usize, name: &str) {
        let computer = &self.computers[machine];
        fs::rename(
            computer.place("late"),
            computer.place("dev/mapper").join(name),
        )
        .unwrap();
    }

    fn copy_disk(&self, from: &str, to: &str) {
        fs::copy(
            self.directory.path().join(from),
            self.directory.path().join(to),
        )
        .unwrap();
    }

    fn set_mounted(&self, machine: usize, directory: &str, is_mounted: bool) {
        let verb = if is_mounted { "start" } else { "stop" };
        self.computers[machine]
            .systemctl(&[verb, &unit_of(directory)])
            .unwrap();
    }

    fn write_word(&self, machine: usize, directory: &str, word: &str) {
        self.mounted(machine, directory)
            .with(|lines| lines[3] = word.into())
            .unwrap();
    }

    fn word(&self, machine: usize, directory: &str) -> String {
        self.mounted(machine, directory)
            .with(|lines| lines[3].clone())
            .unwrap()
    }

    fn read(&self, machine: usize, path: &str) -> Option<String> {
        fs::read_to_string(self.computers[machine].place(path)).ok()
    }

    fn state(&self, machine: usize) -> String {
        let computer = &self.computers[machine];
        let mut tree = tree_of(computer, ["etc", "local"]);
        // The member list may still be learning of earlier commands. The files that are made from it stand in for it.
        tree.retain(|path, _| {
            !path.starts_with("etc/glockwork/cluster") || !path.to_str().unwrap().contains(".json")
        });
        let files = tree
            .iter()
            .map(|(path, bytes)| format!("{path:?} {}\n", String::from_utf8_lossy(bytes)));
        format!("{}{:?}", String::from_iter(files), computer.state().mounts)
    }

    fn fence(&self) -> Fence {
        Fence::Lease
    }
}
