//! The memory budget from which a node derives the limits of its caches.
//!
//! The budget is the lowest memory limit of the process's cgroups, and at most the host's memory. The caches get about
//! half of it. The rest is for threads, requests in flight, and the allocator's fragmentation.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

/// With at least this budget, the caches have their full sizes. Shrinking them below the minimum budget would save
/// little memory.
const FULL_BYTES: u64 = 2 << 30;
const BYTES_MIN: u64 = 64 << 20;

/// The limits on the threads of one of a mount's pools whose jobs may wait for a glock. Each thread needs four memory
/// mappings, of which Linux allows a process 65,530.
const WAITING_THREADS_MAX: u64 = 8192;
const WAITING_THREADS_MIN: usize = 512;

pub static BUDGET: LazyLock<Budget> =
    LazyLock::new(|| Budget::find(|path| fs::read_to_string(path).ok()));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    bytes: u64,
    /// The lowest limit of the process's cgroups on the number of threads.
    threads: Option<usize>,
}

impl Budget {
    /// Finds the budget in the files of `/proc` and `/sys`, which `read` returns.
    fn find(read: impl Fn(&Path) -> Option<String>) -> Self {
        let memory = read(Path::new("/proc/meminfo")).unwrap_or_default();
        let total = memory.strip_prefix("MemTotal:");
        let kib = total.and_then(|it| it.split_whitespace().next()?.parse::<u64>().ok());
        let mut limits = Vec::from_iter(kib.map(|kib| kib << 10));
        let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
        for line in groups.lines() {
            let (root, group, files) = match Vec::from_iter(line.splitn(3, ':'))[..] {
                [_, "", group] => ("/sys/fs/cgroup", group, &["memory.max", "memory.high"][..]),
                [_, "memory", group] => (
                    "/sys/fs/cgroup/memory",
                    group,
                    &["memory.limit_in_bytes"][..],
                ),
                _ => continue,
            };
            // A parent cgroup's limit applies too, and a container may see its own cgroup as the root.
            for group in Path::new(group.trim_start_matches('/')).ancestors() {
                let texts = files
                    .iter()
                    .filter_map(|file| read(&Path::new(root).join(group).join(file)));
                limits.extend(texts.filter_map(|it| it.trim().parse::<u64>().ok()));
            }
        }
        let bytes = limits
            .into_iter()
            .min()
            .unwrap_or(FULL_BYTES)
            .max(BYTES_MIN);
        let threads = Self::find_threads(&groups, read);
        Self { bytes, threads }
    }

    fn find_threads(groups: &str, read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
        let mut limits = Vec::new();
        for line in groups.lines() {
            let (root, group) = match Vec::from_iter(line.splitn(3, ':'))[..] {
                [_, "", group] => ("/sys/fs/cgroup", group),
                [_, "pids", group] => ("/sys/fs/cgroup/pids", group),
                _ => continue,
            };
            for group in Path::new(group.trim_start_matches('/')).ancestors() {
                let text = read(&Path::new(root).join(group).join("pids.max"));
                limits.extend(text.and_then(|it| it.trim().parse::<usize>().ok()));
            }
        }
        limits.into_iter().min()
    }

    /// Returns how many threads each of a mount's two pools for requests may have. The two pools must leave threads for
    /// the work that ends their waits.
    pub fn waiting_threads(self) -> usize {
        let allowed = self.threads.map_or(usize::MAX, |all| all / 3);
        (self.share_of(WAITING_THREADS_MAX).min(allowed)).max(WAITING_THREADS_MIN)
    }

    fn share_of(self, full: u64) -> usize {
        (full * self.bytes.min(FULL_BYTES) / FULL_BYTES) as usize
    }

    /// Returns how many cluster locks a node keeps. A file has two, and each takes about 1 KiB.
    pub(super) fn glocks(self) -> usize {
        self.share_of(1 << 18)
    }

    /// Returns how many unused inodes a mount lets the kernel keep.
    pub fn inodes(self) -> usize {
        self.share_of(1 << 17)
    }

    /// Returns how many blocks of metadata a node caches. Each has up to 4 KiB.
    pub(super) fn blocks(self) -> usize {
        self.share_of(1 << 15)
    }

    /// Returns how many extents of files a node caches. Each takes about 70 bytes.
    pub(super) fn extents(self) -> usize {
        self.share_of(1 << 20)
    }

    /// Returns how many arenas the allocator may have: one per 256 MiB, or `None` for no limit.
    #[cfg(target_env = "gnu")]
    pub(super) fn arenas(self) -> Option<i32> {
        (self.bytes < FULL_BYTES).then(|| self.share_of(8).max(1) as i32)
    }

    /// Returns how many bytes a mount's requests of one kind may have in flight: a sixteenth of the budget.
    pub const fn request_bytes(self) -> usize {
        (self.bytes / 16) as usize
    }

    /// Returns how many buffers of 1 MiB a node keeps for file data.
    pub(super) fn buffers(self) -> usize {
        ((self.bytes / 8) >> 20).min(48) as usize
    }

    /// Returns how many changed blocks may wait in memory until they are written in place: an eighth of the budget.
    pub(super) const fn journaled_blocks(self) -> usize {
        (self.bytes / 8 / 4096) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mib_with(files: &[(&str, &str)]) -> u64 {
        let files = [files, &[("/proc/meminfo", "MemTotal:  4194304 kB\n")]].concat();
        let read = |path: &Path| Some(files.iter().find(|it| Path::new(it.0) == path)?.1.into());
        Budget::find(read).bytes >> 20
    }

    #[test]
    fn waiting_threads_fit_the_memory_and_the_cgroup() {
        let threads = |mib: u64, limit: &str| {
            let read = |path: &Path| match path.to_str()? {
                "/proc/meminfo" => Some(format!("MemTotal: {} kB", mib << 10)),
                "/proc/self/cgroup" => Some("0::/slice/unit\n".into()),
                "/sys/fs/cgroup/slice/pids.max" => Some(limit.into()),
                _ => None,
            };
            Budget::find(read).waiting_threads()
        };
        assert_eq!(
            [64, 256, 8192].map(|it| threads(it, "max\n")),
            [512, 1024, 8192]
        );
        assert_eq!(threads(8192, "3000\n"), 1000);
    }

    #[test]
    fn the_lowest_limit_is_the_budget() {
        let unified = [
            ("/proc/self/cgroup", "0::/slice/unit\n"),
            ("/sys/fs/cgroup/slice/unit/memory.max", "max\n"),
            ("/sys/fs/cgroup/slice/memory.high", "268435456\n"),
        ];
        let container = [
            ("/proc/self/cgroup", "5:cpu:/\n4:memory:/outside\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "134217728\n"),
        ];
        assert_eq!(mib_with(&unified[..2]), 4096);
        assert_eq!(mib_with(&unified), 256);
        assert_eq!(mib_with(&container), 128);
    }
}
