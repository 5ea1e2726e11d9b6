//! Runs a test of this program again in an emulated machine with the oldest supported kernel.

use std::env;
use std::path::PathBuf;

use glockwork_testing::emulator::Emulator;
use glockwork_testing::needs::{has, has_gfs2_utils, installed};
use glockwork_testing::programs::program;

/// Set in the guest, where this same test binary runs again.
const INSIDE: &str = "GLOCKWORK_TEST_INSIDE";

/// The tools that a test cluster needs, and that busybox lacks or has with other options.
const TOOLS: [&str; 6] = [
    "mkfs.gfs2",
    "fsck.gfs2",
    "losetup",
    "sh",
    "timeout",
    "umount",
];

/// Runs the test whose name begins with `test` again in a guest, where it calls `inside`. The guest loads these kernel
/// `modules`, and exports the shell assignments in `variables`.
pub(crate) fn run_in_guest(test: &str, modules: &[&str], variables: &str, inside: fn()) {
    if env::var_os(INSIDE).is_some() {
        return inside();
    }
    let Some(emulator) = Emulator::find() else {
        return;
    };
    let directory = PathBuf::from(format!("{}.modules", emulator.kernel.display()));
    if !has("old-modules", directory.read_dir()) || !has_gfs2_utils() {
        return;
    }
    let tests = env::current_exe().expect("this program");
    let tools = TOOLS.map(|name| installed(name).expect("a tool"));
    let programs = ["fs-node", "dlm", "dlm-server"].map(program);
    let mut files = [&tools[..], &programs].concat();
    let links = Vec::from_iter(files.iter().map(|file| format!("{file:?}"))).join(" ");
    files.push(tests.clone());
    let mut loading = String::new();
    for name in ["fuse", "loop"].iter().chain(modules) {
        let module = directory.join(format!("{name}.ko"));
        // A newer kernel has some of the modules built in.
        if module.exists() {
            loading += &format!("insmod {module:?}; ");
            files.push(module);
        }
    }
    let script = format!(
        "uname -r; dmesg -n 5
        {loading}
        ln -sf {links} /applets
        export GLOCKWORK_REQUIRE=fuse,gfs2-utils,cgroup,loop GLOCKWORK_PROGRAMS=/applets GLOCKWORK_THREADS=30
        export {INSIDE}=1 {variables}
        {tests:?} --nocapture {test} | cat"
    );
    emulator.run(&files, &script, |_, _| ());
}
