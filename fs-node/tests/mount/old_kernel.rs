//! Runs a script, or a test of this program again, in an emulated machine with the oldest supported kernel.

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
    if !has_gfs2_utils() {
        return;
    }
    let tests = env::current_exe().expect("this program");
    let script = format!(
        "uname -r; dmesg -n 5
        export GLOCKWORK_REQUIRE=fuse,gfs2-utils,cgroup,loop GLOCKWORK_PROGRAMS=/applets GLOCKWORK_THREADS=30
        export {INSIDE}=1 {variables}
        {tests:?} --nocapture {test} | cat"
    );
    let modules = [&["fuse", "loop"][..], modules].concat();
    run_script(&modules, &TOOLS, &[tests], &script);
}

/// Runs a script in a guest that has loaded these kernel `modules`. The guest has our programs and the host's `tools`
/// in its `PATH`, and the host's `files` at their own paths.
pub(crate) fn run_script(modules: &[&str], tools: &[&str], files: &[PathBuf], script: &str) {
    let Some(emulator) = Emulator::find() else {
        return;
    };
    let directory = PathBuf::from(format!("{}.modules", emulator.kernel.display()));
    if !has("old-modules", directory.read_dir()) {
        return;
    }
    let tools = tools.iter().map(|name| installed(name).expect("a tool"));
    let programs = Vec::from_iter(tools.chain(["fs-node", "dlm", "dlm-server"].map(program)));
    let links = Vec::from_iter(programs.iter().map(|file| format!("{file:?}"))).join(" ");
    let mut files = [&programs[..], files].concat();
    let mut loading = String::new();
    for name in modules {
        let module = directory.join(format!("{name}.ko"));
        // A newer kernel has some of the modules built in.
        if module.exists() {
            loading += &format!("insmod {module:?}; ");
            files.push(module);
        }
    }
    let script = format!("{loading}ln -sf {links} /applets\n{script}");
    emulator.run(&files, &script, |_, _| ());
}
