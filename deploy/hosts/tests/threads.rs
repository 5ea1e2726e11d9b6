//! A [`Testbed`] that runs within the test's process, so it needs neither containers nor root. Each host is a
//! [`MockHost`] with its own root directory and loopback address, and its systemd units are threads.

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

use crate::systemd::{Disk, Files, MockHost, SYSTEMCTL_CALLS_LEFT, run_program};
use crate::testbed::{Command, NAMES, OfflineChange, Outcome, Testbed, unit_of};

/// The contents of files, by their paths below a host's root directory.
type Tree = BTreeMap<PathBuf, Vec<u8>>;

pub(crate) struct Threads {
    pub(crate) mock_hosts: Vec<Arc<MockHost>>,
    snapshots: Mutex<BTreeMap<usize, Tree>>,
    directory: TempDir,
}

/// How a command is interrupted.
#[derive(Clone, Copy)]
enum Interruption {
    /// The command may call systemctl this many times, and is killed at its next call.
    Kill { systemctl_calls: u64 },
    /// The command gets Ctrl-C after this delay.
    CtrlC { delay: Duration },
}

impl Interruption {
    const KILL_POINTS: u64 = 3;
    const DELAY_MS_MAX: u64 = 400;

    /// Chooses each kind of interruption with equal probability.
    const fn from_random(random: u64) -> Self {
        let (lowest_bit, other_bits) = (random & 1, random >> 1);
        if lowest_bit == 0 {
            let systemctl_calls = other_bits % Self::KILL_POINTS;
            Self::Kill { systemctl_calls }
        } else {
            let delay = Duration::from_millis(random % Self::DELAY_MS_MAX);
            Self::CtrlC { delay }
        }
    }
}

pub(crate) fn new_address() -> String {
    free_address().split(':').next().unwrap().into()
}

impl Threads {
    /// Boots a mock host for each of [`NAMES`], and forms a cluster of the first `hosts` of them.
    pub(crate) fn new(hosts: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mock_hosts = NAMES.map(|name| {
            let mock_host = MockHost::new(directory.path().join(name));
            fs::create_dir_all(mock_host.place("dev/mapper")).unwrap();
            for (disk, parent) in [
                ("a", directory.path()),
                ("b", directory.path()),
                ("spare", directory.path()),
                ("local", &mock_host.root),
            ] {
                fs::write(parent.join(disk), "").unwrap();
                symlink(parent.join(disk), mock_host.place("dev/mapper").join(disk)).unwrap();
            }
            let mut state = mock_host.state();
            (state.machine.hostname, state.machine.hardware) = (name.into(), Some(name.into()));
            state.address = new_address();
            drop(state);
            mock_host.boot();
            mock_host
        });
        let testbed = Self {
            mock_hosts: mock_hosts.into(),
            snapshots: Mutex::default(),
            directory,
        };
        for (machine, name) in NAMES[..hosts].iter().enumerate() {
            let command = if machine == 0 {
                Command::Init
            } else {
                testbed.invitation(0, name)
            };
            testbed.must(machine, &command);
        }
        testbed
    }

    fn mounted(&self, machine: usize, directory: &str) -> Disk {
        let mock_host = &self.mock_hosts[machine];
        Disk(mock_host.mounted_on(&mock_host.place(directory)).unwrap())
    }

    pub(crate) fn edit(&self, machine: usize, path: &str, change: impl FnOnce(String) -> String) {
        fs::write(
            self.mock_hosts[machine].place(path),
            change(self.read(machine, path).unwrap()),
        )
        .unwrap();
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.mock_hosts
            .iter()
            .for_each(|mock_host| mock_host.cut_power());
    }
}

async fn execute(mock_host: &MockHost, command: &Command) -> Result<String> {
    let (store, address) = (&mock_host.store(), mock_host.state().address.clone());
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
        Command::TryLock => with_lock(mock_host, |_, _| String::new()).await,
    }
}

async fn with_lock<T>(mock_host: &MockHost, work: impl FnOnce(&Client, &Guard) -> T) -> Result<T> {
    let options = ConnectOptions {
        servers: mock_host.store().servers()?,
        name: mock_host.machine().hostname + ":1",
    };
    let client = timeout(Duration::from_secs(3), Client::connect(options)).await??;
    let locking = async {
        anyhow::Ok(
            client
                .lockspace("default")
                .await?
                .try_lock("random-test", Mode::Ex)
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

fn tree_of(mock_host: &MockHost, paths: [&str; 2]) -> Tree {
    let mut tree = Tree::new();
    paths
        .iter()
        .for_each(|path| read_tree(&mock_host.root, path.as_ref(), &mut tree));
    tree
}

impl Testbed for Threads {
    fn start(&self, machine: usize, command: &Command, interruption: Option<u64>) -> Outcome {
        let interruption = interruption.map(Interruption::from_random);
        let ctrl_c = async move {
            match interruption {
                Some(Interruption::CtrlC { delay }) => sleep(delay).await,
                _ => pending().await,
            }
            // After Ctrl-C, the command still closes its session.
            true
        };
        let program = || {
            if let Some(Interruption::Kill { systemctl_calls }) = interruption {
                SYSTEMCTL_CALLS_LEFT.set(systemctl_calls);
            }
            run_program(execute(&self.mock_hosts[machine], command), ctrl_c)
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
        self.mock_hosts[machine].boot();
    }

    fn cut_power(&self, machine: usize) {
        self.mock_hosts[machine].cut_power();
    }

    fn change_offline(&self, machine: usize, change: &OfflineChange) {
        let mock_host = &self.mock_hosts[machine];
        let delete = |path| drop(fs::remove_dir_all(mock_host.place(path)));
        match change {
            OfflineChange::Snapshot => drop(
                self.snapshots
                    .lock()
                    .unwrap()
                    .insert(machine, tree_of(mock_host, ["etc", "var"])),
            ),
            OfflineChange::Wipe => ["etc", "var"].into_iter().for_each(delete),
            OfflineChange::WipeServer => delete("var"),
            OfflineChange::Rename(name) => mock_host.state().machine.hostname.clone_from(name),
            OfflineChange::Restore(original) => {
                self.change_offline(machine, &OfflineChange::Wipe);
                let [old, new] =
                    [*original, machine].map(|one| self.mock_hosts[one].root.to_str().unwrap());
                for (path, bytes) in &self.snapshots.lock().unwrap()[original] {
                    let (path, text) = (mock_host.root.join(path), str::from_utf8(bytes));
                    fs::create_dir_all(path.parent().unwrap()).unwrap();
                    fs::write(
                        path,
                        text.map_or_else(|_| bytes.clone(), |text| text.replace(old, new).into()),
                    )
                    .unwrap();
                }
            }
            OfflineChange::Detach(name) => fs::rename(
                mock_host.place("dev/mapper").join(name),
                mock_host.place("late"),
            )
            .unwrap(),
            OfflineChange::SwapDisks(one, other) => {
                let parent = mock_host.place("dev/mapper");
                for (old, new) in [(*one, "c"), (other, one), ("c", other)] {
                    fs::rename(parent.join(old), parent.join(new)).unwrap();
                }
            }
        }
    }

    fn set_busy(&self, machine: usize, directory: &str, is_busy: bool) {
        let mock_host = &self.mock_hosts[machine];
        mock_host.state().busy = is_busy
            .then(|| mock_host.place(directory))
            .into_iter()
            .collect();
    }

    fn holding(&self, machine: usize, during: &mut dyn FnMut()) -> bool {
        let held = with_lock(&self.mock_hosts[machine], |client, guard| {
            during();
            client.lease().is_ok() && !guard.is_lost()
        });
        matches!(run_program(held, pending()), Some(Ok(true)))
    }

    fn disk_on(&self, machine: usize, directory: &str) -> Option<String> {
        let mock_host = &self.mock_hosts[machine];
        let disk = mock_host
            .mounted_on(&mock_host.place(directory))?
            .canonicalize()
            .unwrap();
        Some(disk.file_name()?.to_str()?.into())
    }

    fn has_ids(&self, _: usize) -> bool {
        true
    }

    fn attach(&self, machine: usize, name: &str) {
        let mock_host = &self.mock_hosts[machine];
        fs::rename(
            mock_host.place("late"),
            mock_host.place("dev/mapper").join(name),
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
        self.mock_hosts[machine]
            .systemctl(&[verb, &unit_of(directory)])
            .unwrap();
    }

    fn write_test_data(&self, machine: usize, directory: &str, word: &str) {
        self.mounted(machine, directory)
            .with(|lines| lines[3] = word.into())
            .unwrap();
    }

    fn read_test_data(&self, machine: usize, directory: &str) -> String {
        self.mounted(machine, directory)
            .with(|lines| lines[3].clone())
            .unwrap()
    }

    fn read(&self, machine: usize, path: &str) -> Option<String> {
        fs::read_to_string(self.mock_hosts[machine].place(path)).ok()
    }

    fn state(&self, machine: usize) -> String {
        let mock_host = &self.mock_hosts[machine];
        let mut tree = tree_of(mock_host, ["etc", "local"]);
        // The member list may still change because of earlier commands, so compare only the files derived from it.
        tree.retain(|path, _| {
            !path.starts_with("etc/glockwork/cluster") || !path.to_str().unwrap().contains(".json")
        });
        let files = tree
            .iter()
            .map(|(path, bytes)| format!("{path:?} {}\n", String::from_utf8_lossy(bytes)));
        format!("{}{:?}", String::from_iter(files), mock_host.state().mounts)
    }

    fn fence(&self) -> Fence {
        Fence::Lease
    }
}
