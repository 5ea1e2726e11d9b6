//! Checks the repository's own rules. This file covers source files; the modules cover packages, imports and documents.

mod circles;
mod documents;
mod packages;
mod quick;

use std::fs;
use std::path::Path;

use glockwork_testing::repository;

/// The files that may contain `unsafe`. All are at the boundary with the kernel or with C.
const UNSAFE: &[&str] = &[
    "client/dlm-agent/src/watchdog.rs",
    "client/libdlm/src/lib.rs",
    "client/libdlm/src/lockspace.rs",
    "client/libdlm/src/status_block.rs",
    "client/libdlm/src/thread.rs",
    "dlm-server/lib/src/runtime/batching.rs",
    "fs-node/preload/src/files.rs",
    "fs-node/preload/src/ending.rs",
    "fs-node/preload/src/hooks/lifetime.rs",
    "fs-node/preload/src/hooks/mod.rs",
    "fs-node/preload/src/hooks/refused.rs",
    "fs-node/preload/src/hooks/served.rs",
    "fs-node/preload/src/hooks/versions.rs",
    "fs-node/preload/src/halting.rs",
    "fs-node/preload/src/pins.rs",
    "fs-node/preload/src/signals.rs",
    "fs-node/preload/src/paths.rs",
    "fs-node/preload/src/process.rs",
    "fs-node/filesystem/src/cache/access.rs",
    "fs-node/filesystem/src/cache/memfd.rs",
    "fs-node/filesystem/src/cache/userfaultfd.rs",
    "fs-node/filesystem/src/heap.rs",
    "fs-node/src/mount/connection/bpf/system_call.rs",
    "fs-node/src/mount/connection/notify.rs",
    "fs-node/src/mount/growth.rs",
    "fs-node/src/mount/sync_device/fuse_device.rs",
    "fs-node/src/mount/inodes/published.rs",
    "fs-node/src/mount/sync_device/loop_device.rs",
    "fs-node/src/mount/connection/own_calls.rs",
    "fs-node/src/mount/threads.rs",
    "fs-node/src/commands/host/kernel.rs",
    "fs-node/filesystem/src/store/aio.rs",
    "fs-node/tests/mount/failover.rs",
    "fs-node/filesystem/src/store/aligned.rs",
    "fs-node/filesystem/src/store/file.rs",
    "fs-node/filesystem/src/store/lease_timer.rs",
    "fs-node/filesystem/src/store/local.rs",
    "fs-node/filesystem/src/store/reservations/kernel.rs",
    "fs-node/filesystem/src/store/unconfirmed.rs",
    "fs-node/tests/mount/caller.rs",
    "fs-node/tests/mount/checker/calls.rs",
    "fs-node/tests/mount/deep.rs",
    "fs-node/tests/mount/durability.rs",
    "fs-node/tests/mount/ends/ways.rs",
    "fs-node/tests/mount/fault_durability/availability/programs.rs",
    "fs-node/tests/mount/locks/program.rs",
    "fs-node/tests/mount/page.rs",
    "fs-node/volume/src/usage/kernel.rs",
    "proto/clock/src/cpu.rs",
    "tests/testing/src/gfs2_utils.rs",
];

/// Uninformative file names.
const BANNED_NAMES: [&str; 5] = ["utils", "util", "helper", "manager", "common"];
/// Markers of unfinished work. The escapes keep a search for them from finding this line.
const BANNED_TEXT: [&str; 5] = ["TO\x44O", "FIX\x4dE", "XX\x58", "#[ig\x6eore", "dbg\x21("];

const LINES_MAX: usize = 1500;

/// Lists the files below `directory` that end in `extension`, as paths from the root.
fn files(directory: &str, extension: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(repository(directory)).expect("a folder") {
        let name = entry.expect("an entry").file_name();
        let path = format!("{directory}/{}", name.display());
        if repository(&path).is_dir() && name != "target" {
            found.extend(files(&path, extension));
        } else if path.ends_with(extension) {
            found.push(path);
        }
    }
    found
}

fn sources() -> Vec<String> {
    let directories = [
        "common",
        "proto",
        "dlm-server",
        "client",
        "deploy",
        "fs-node",
        "tests",
    ];
    let mut sources = directories
        .map(|directory| files(directory, ".rs"))
        .concat();
    sources.retain(|path| !path.starts_with("proto/generated/"));
    assert!(sources.len() > 50, "the walk found the sources");
    sources
}

fn read(path: &str) -> String {
    fs::read_to_string(repository(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

#[test]
fn the_node_uses_only_the_servers_embedded_module() {
    for path in sources()
        .iter()
        .filter(|path| path.starts_with("fs-node/") && path.contains("/src/"))
    {
        for (number, line) in read(path).lines().enumerate() {
            for (at, _) in line.match_indices("dlm_server_lib::") {
                let is_allowed = line[at..].starts_with("dlm_server_lib::embedded");
                assert!(
                    is_allowed,
                    "{path}:{}: only dlm_server_lib::embedded is for the node",
                    number + 1
                );
            }
        }
    }
}

/// A plain trylock would get an absent host fenced, even if no program needs the lock.
#[test]
fn every_trylock_of_the_filesystem_says_whether_a_program_needs_it() {
    let is_product = |path: &&String| {
        path.starts_with("fs-node/src/") || path.starts_with("fs-node/filesystem/src/")
    };
    let sources = sources();
    let mut paths = Vec::from_iter(sources.iter().filter(is_product));
    paths.retain(|path| read(path).contains("HolderFlags::TRY"));
    assert_eq!(paths, ["fs-node/filesystem/src/trylock.rs"]);
}

/// A misspelt word would compile, and some of these comparisons keep a second writer off a volume.
#[test]
fn no_state_or_role_is_compared_with_a_word() {
    let comparisons = [".state == \"", ".state != \"", ".role == \"", ".role != \""];
    for path in sources().iter().filter(|path| !path.contains("tests")) {
        let text = read(path);
        let found = comparisons.iter().find(|&it| text.contains(it));
        assert_eq!(found, None, "{path}: use a method such as is_live");
    }
}

#[test]
fn unsafe_occurs_only_in_the_listed_files() {
    for path in sources() {
        let text = read(&path);
        let code = text
            .lines()
            .filter(|line| !line.trim_start().starts_with("//"));
        let has_unsafe = code.into_iter().any(|line| {
            let uses = ["unsafe {", "unsafe fn", "unsafe extern", "unsafe impl"];
            uses.iter().any(|it| line.contains(it))
        });
        let listed = UNSAFE.contains(&path.as_str()) || path == "tests/checks/tidy/mod.rs";
        assert!(
            !has_unsafe || listed,
            "{path} has unsafe code and is not in the list"
        );
    }
}

#[test]
fn files_have_a_header_a_clear_name_and_a_bounded_length() {
    for path in sources() {
        let text = read(&path);
        assert!(text.starts_with("//!"), "{path} does not open with //!");
        assert!(
            text.lines().count() <= LINES_MAX,
            "{path} has more than {LINES_MAX} lines"
        );
        let stem = Path::new(&path)
            .file_stem()
            .expect("a name")
            .to_string_lossy()
            .into_owned();
        assert!(
            !BANNED_NAMES.contains(&stem.as_str()),
            "{path}: a name that says nothing"
        );
        if path != "tests/checks/tidy/mod.rs" {
            for word in BANNED_TEXT {
                assert!(!text.contains(word), "{path} has {word}");
            }
        }
    }
}
