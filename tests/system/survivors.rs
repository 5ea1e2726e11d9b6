//! Tests that programs keep working on their own files while another host, with its lock server and its mount, has
//! failed and is not fenced. The scripts in `tests/mount/survivors/` build the clusters and make the checks.

use std::env;
use std::process::Command;

use glockwork_testing::needs::{has_netns, has_program};
use glockwork_testing::output::succeeded;
use glockwork_testing::programs::program;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/mount/survivors");

fn assert_passes(script: &str, flags: &str) {
    let has_all = has_netns()
        && has_program("fuse", "test -w /dev/fuse && unshare -m true")
        && has_program("python3", "python3 --version");
    if !has_all {
        return;
    }
    let programs = ["dlm", "dlm-server", "fs-node"].map(program);
    let directories = programs.iter().filter_map(|path| path.parent());
    let path = env::var_os("PATH").unwrap_or_default();
    let path = directories.map(Into::into).chain(env::split_paths(&path));
    let output = Command::new(format!("{SCRIPTS}/{script}"))
        .args(["--server-lease-ms", "2000"])
        .args(flags.split_whitespace())
        .env("PATH", env::join_paths(path).unwrap())
        .output()
        .unwrap();
    succeeded(&output);
}

fn assert_all_calls_return(flags: &str) {
    assert_passes("run.py", &format!("--seconds 8 --patience 60 {flags}"));
}

#[test]
fn space_is_counted_and_freed_while_a_dead_host_is_not_fenced() {
    assert_passes("space.py", "");
}

#[test]
fn calls_on_own_files_return_while_a_dead_host_is_not_fenced() {
    assert_all_calls_return("--victim leader");
}

#[test]
fn a_cut_off_host_resumes_although_the_others_took_new_locks() {
    assert_all_calls_return("--victim follower --returns");
}
