//! An emulated machine with the oldest supported kernel. `GLOCKWORK_OLD_KERNEL` names its `vmlinuz`, which needs NVMe
//! and ext4 built in, as in Debian's cloud kernels.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use std::{env, fs, thread};

use dlm_locks::Mode;

use crate::machine::has;
use crate::stage::{FS_NODE, INSIDE, Running, Stage, ends};

const BOOTED: &str = "the guest has booted";
const PAUSE_NOW: &str = "the guest holds a lock";
const PASSED: &str = "the guest has passed";

/// Longer than a lease.
const PAUSE: Duration = Duration::from_secs(7);
const SILENCE_MAX: Duration = Duration::from_secs(180);
/// With two emulated processors, the kernel sometimes hangs before it starts any program.
const BOOTS_MAX: usize = 3;
const BOOT_SILENCE_MAX: Duration = Duration::from_secs(60);

#[test]
fn nodes_work_on_linux_6_1_and_a_pause_ends_a_lease() {
    if env::var_os(INSIDE).is_some() {
        return hold_a_lock_through_a_pause();
    }
    let kernel = env::var_os("GLOCKWORK_OLD_KERNEL").map(PathBuf::from);
    let kernel = kernel.filter(|kernel| kernel.is_file());
    let kernel = kernel.ok_or_else(|| "GLOCKWORK_OLD_KERNEL names no file".to_owned());
    let needed = [
        kernel,
        program("qemu-system-x86_64"),
        program("busybox"),
        program("mkfs.ext4"),
    ];
    if !needed.iter().all(|one| has("old-kernel", one.as_ref())) {
        return;
    }
    let [kernel, qemu, busybox, mkfs] = needed.map(Result::unwrap);
    let directory = tempfile::tempdir().expect("a directory");
    fill_root(&directory.path().join("root"), &busybox);
    ends(
        Command::new(mkfs)
            .args(["-q", "-d", "root", "disk", "2G"])
            .current_dir(&directory),
        0,
    );

    let machine = "-nodefaults -no-reboot -display none -serial stdio -accel tcg -smp 2 -m 1G \
                   -monitor unix:monitor,server,nowait -drive file=disk,format=raw,if=none,id=disk,cache=unsafe \
                   -device nvme,serial=1,drive=disk";
    let boot = "console=ttyS0 quiet panic=-1 mitigations=off root=/dev/nvme0n1 rootwait rw";
    let mut qemu = Command::new(qemu);
    qemu.args(machine.split(' ')).current_dir(&directory);
    qemu.arg("-kernel")
        .arg(kernel.canonicalize().expect("the kernel"));
    qemu.arg("-append")
        .arg(format!("{boot} init={} -- sh /init", busybox.display()));
    let booted = (0..BOOTS_MAX).find_map(|_| start(&mut qemu));
    let (_guest, console) = booted.expect("the kernel boots");
    follow(&console, &directory.path().join("monitor"));
}

fn program(name: &str) -> Result<PathBuf, String> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut places = env::split_paths(&path).map(|directory| directory.join(name));
    places
        .find(|place| place.is_file())
        .ok_or_else(|| format!("{name} is not installed"))
}

/// Copies the programs and their libraries into the guest, at the same paths as on the host.
fn fill_root(root: &Path, busybox: &Path) {
    let tests = env::current_exe().expect("this program");
    for program in [busybox, Path::new(FS_NODE), &tests] {
        let listed = Command::new("ldd").arg(program).output().expect("ldd");
        let listed = String::from_utf8_lossy(&listed.stdout);
        let libraries = listed
            .split_whitespace()
            .filter(|word| word.starts_with('/'));
        for file in libraries.map(Path::new).chain([program]) {
            let copy = root.join(file.strip_prefix("/").expect("a full path"));
            fs::create_dir_all(copy.parent().expect("a directory")).expect("a directory");
            fs::copy(file, copy).expect("a copy");
        }
    }
    let (busybox, tests) = (busybox.display(), tests.display());
    let init = format!(
        "set -ex -o pipefail
        echo {BOOTED}
        {busybox} mkdir -p /proc /sys /dev /tmp /applets
        {busybox} mount -t proc proc /proc
        {busybox} --install -s /applets
        export PATH=/applets GLOCKWORK_REQUIRE=uffd
        mount -t sysfs sysfs /sys
        mount -t devtmpfs dev /dev
        ip link set lo up
        uname -r | grep '^6\\.1\\.'
        '{tests}' --test-threads 1 mappings::a_store
        (ulimit -n 64 && '{tests}' mappings::a_page)
        '{FS_NODE}' demo --nodes 2 --tasks 1 --files 2 --seconds 1 --policy ordered 2>&1 | cat
        {INSIDE}=1 '{tests}' --nocapture guest::
        echo {PASSED}
        sleep 60"
    );
    fs::write(root.join("init"), init).expect("the script");
}

/// Starts the guest, and returns it with its console's lines. Returns `None` if the kernel does not reach our script.
fn start(qemu: &mut Command) -> Option<(Running, Receiver<String>)> {
    let guest = qemu.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let mut guest = Running(guest.expect("qemu starts"));
    let output = BufReader::new(guest.0.stdout.take().expect("piped"));
    let (sender, console) = mpsc::channel();
    thread::spawn(move || {
        output
            .split(b'\n')
            .map_while(Result::ok)
            .try_for_each(|line| sender.send(String::from_utf8_lossy(&line).into_owned()))
    });
    loop {
        let line = console.recv_timeout(BOOT_SILENCE_MAX).ok()?;
        println!("{line}");
        if line.contains(BOOTED) {
            return Some((guest, console));
        }
    }
}

/// Reads the guest's console until the guest has passed, and pauses it when it asks.
fn follow(console: &Receiver<String>, monitor: &Path) {
    let mut paused_by = None;
    loop {
        let line = console
            .recv_timeout(SILENCE_MAX)
            .expect("the guest goes on");
        println!("{line}");
        if line.contains(PAUSE_NOW) {
            let monitor = paused_by.insert(UnixStream::connect(monitor).expect("qemu's monitor"));
            monitor.write_all(b"stop\n").expect("paused");
            thread::sleep(PAUSE);
            monitor.write_all(b"cont\n").expect("continued");
        } else if line.contains(PASSED) {
            assert!(paused_by.is_some(), "the guest never took its lock");
            return;
        }
    }
}

/// Runs in the guest. The server is paused with it and goes on renewing, so only the client's clock can end the lease.
fn hold_a_lock_through_a_pause() {
    let stage = Stage::new().expect("userfaultfd");
    let client = stage.client("holder".into());
    stage.runtime.block_on(async {
        let lockspace = client.lockspace("jobs").await.expect("a lockspace");
        let guard = lockspace.lock("job", Mode::Ex).await.expect("a lock");
        println!("{PAUSE_NOW}");
        let begun = std::time::Instant::now();
        let ended = tokio::time::timeout(Duration::from_secs(30), client.ended()).await;
        println!("after {:?} of the guest's time: {ended:?}", begun.elapsed());
        assert!(guard.is_lost());
    });
    let lease = stage.client("successor".into()).lease().expect("a lease");
    assert!(!lease.left().is_zero() && lease.left() <= lease.whole);
}
