//! Tests of the Raft log's storage on a disk that loses unsynced data, and on a disk whose syncs fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

use rustix::io::Errno;

use super::*;

/// A model of the disk: the data that syncs have made durable.
#[derive(Default)]
struct DurableState {
    contents: BTreeMap<PathBuf, Vec<u8>>,
    log_names: BTreeSet<PathBuf>,
    /// The states that a restart may find: the last acknowledged one, and each later one.
    allowed: Vec<Stored>,
    /// The number of power losses simulated so far.
    losses: usize,
}

impl DurableState {
    fn sync(&mut self, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            let names = fs::read_dir(path)?.map(|entry| Ok(entry?.path()));
            self.log_names = names.collect::<io::Result<_>>()?;
        } else {
            self.contents.insert(path.to_owned(), fs::read(path)?);
        }
        Ok(())
    }

    /// Opens the storage in the worst state after a power loss: removals took effect, but no other unsynced change did.
    fn lose_power(&mut self, dir: &Path) {
        let left = tempfile::tempdir().unwrap();
        fs::create_dir(left.path().join(LOG)).unwrap();
        fs::copy(dir.join(identity::FILE), left.path().join(identity::FILE)).unwrap();
        let mark = dir.join(mark::FILE);
        for path in self
            .log_names
            .iter()
            .chain([&mark])
            .filter(|path| path.exists())
        {
            let bytes = self.contents.get(path).cloned().unwrap_or_default();
            fs::write(left.path().join(path.strip_prefix(dir).unwrap()), bytes).unwrap();
        }
        self.losses += 1;
        let opened = EngineStorage::open_on(left.path(), TINY, Files::synced_by(|_, _| Ok(())));
        let (_, found) = opened.unwrap_or_else(|error| panic!("loss {}: {error}", self.losses));
        assert!(self.allowed.contains(&found), "loss {}", self.losses);
    }
}

/// So small that most compactions remove a file.
const TINY: Sizes = Sizes {
    file: 2 << 10,
    files: 4 << 10,
};

#[test]
fn a_power_loss_at_any_sync_keeps_all_acknowledged_writes() {
    let dir = tempfile::tempdir().unwrap();
    let durable = Arc::new(Mutex::new(DurableState::default()));
    let killed = Arc::new(AtomicBool::new(false));
    let files = Files::synced_by({
        let (durable, killed, dir) = (durable.clone(), killed.clone(), dir.path().to_owned());
        move |_, path| {
            if !killed.load(Relaxed) && !std::thread::panicking() {
                let mut durable = durable.lock().unwrap();
                durable.sync(path)?;
                if !durable.allowed.is_empty() {
                    durable.lose_power(&dir);
                }
            }
            Ok(())
        }
    });
    EngineStorage::create_on(dir.path(), IDENTITY, Founding::First, TINY, files.clone()).unwrap();
    let mut memory = MemoryStorage::create(IDENTITY, Founding::First);
    let mut stored = memory.open().unwrap();
    let acknowledged = |stored: &Stored| {
        let mut durable = durable.lock().unwrap();
        durable.allowed = vec![stored.clone()];
        durable.lose_power(dir.path());
    };
    acknowledged(&stored);
    let mut batches = Batches {
        random: 7,
        cleared: 0,
    };
    for _ in 0..30 {
        let (mut disk, _) = EngineStorage::open_on(dir.path(), TINY, files.clone()).unwrap();
        acknowledged(&stored);
        for _ in 0..10 {
            let mut write = batches.next(&stored);
            // The disk's thread syncs only the last write of a group.
            write.sync = batches.random_below(3) == 0;
            memory.write(&write).unwrap();
            stored = memory.open().unwrap();
            durable.lock().unwrap().allowed.push(stored.clone());
            disk.write(&write).unwrap();
            if write.sync {
                acknowledged(&stored);
            }
        }
        // A killed process syncs nothing as it ends.
        killed.store(true, Relaxed);
        drop(disk);
        killed.store(false, Relaxed);
    }
    let durable = durable.lock().unwrap();
    let removed = durable.contents.keys().filter(|path| !path.exists());
    assert!(removed.count() > 20, "old files were removed on the way");
}

#[test]
fn any_failed_sync_is_reported_and_loses_nothing() {
    for failing in 0..60 {
        let (errno, advice) = match failing % 3 {
            0 => (Errno::NOSPC, "make room"),
            1 => (Errno::DQUOT, "make room"),
            _ => (Errno::IO, "Input/output error"),
        };
        let dir = tempfile::tempdir().unwrap();
        EngineStorage::create(dir.path(), IDENTITY, Founding::First).unwrap();
        let left = AtomicI64::new(failing);
        let files = Files::synced_by(move |_, _| match left.fetch_sub(1, Relaxed) {
            0 => Err(errno.into()),
            _ => Ok(()),
        });
        let mut acknowledged = 0;
        let wrote = EngineStorage::open_on(dir.path(), TINY, files).and_then(|(mut disk, _)| {
            (2..100)
                .try_for_each(|index| disk.write(&append(index, 2, 1)).map(|()| acknowledged += 1))
        });
        let said = wrote.unwrap_err().to_string();
        let names_disk = said.contains(dir.path().to_str().unwrap());
        assert!(
            names_disk && said.contains(advice),
            "sync {failing}: {said}"
        );
        assert!(open(dir.path()).unwrap().entries() >= acknowledged);
    }
}
