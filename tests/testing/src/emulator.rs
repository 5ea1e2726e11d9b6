//! Runs a test script in qemu, under the oldest supported kernel. `GLOCKWORK_OLD_KERNEL` names that kernel's `vmlinuz`,
//! which needs NVMe and ext4 built in, as in Debian's cloud kernels.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use std::{env, fs, thread};

use crate::child::Killed;
use crate::needs::{has, installed};

const BOOTED: &str = "the guest has booted";
const PASSED: &str = "the guest has passed";

/// The maximum wait for the next line on the guest's console.
const SILENCE_MAX: Duration = Duration::from_secs(180);
/// The maximum number of attempts to boot. With two emulated CPUs, the kernel sometimes hangs before it starts
/// any program.
const BOOTS_MAX: usize = 3;
const BOOT_SILENCE_MAX: Duration = Duration::from_secs(60);

pub struct Emulator {
    pub kernel: PathBuf,
    /// Further disks, as qemu's `-drive` takes them.
    pub drives: Vec<String>,
    qemu: PathBuf,
    busybox: PathBuf,
    mkfs: PathBuf,
}

/// A running virtual machine. Dropping it kills qemu.
struct Guest {
    qemu: Killed,
    console: Receiver<String>,
}

impl Emulator {
    /// Returns `None` if the kernel image or a required program is missing.
    pub fn find() -> Option<Self> {
        let kernel = env::var_os("GLOCKWORK_OLD_KERNEL").map(PathBuf::from);
        let kernel = kernel.filter(|kernel| kernel.is_file());
        let kernel = kernel.ok_or_else(|| "GLOCKWORK_OLD_KERNEL names no file".to_owned());
        let needed = [
            kernel,
            installed("qemu-system-x86_64"),
            installed("busybox"),
            installed("mkfs.ext4"),
        ];
        if !needed.iter().all(|one| has("old-kernel", one.as_ref())) {
            return None;
        }
        let [kernel, qemu, busybox, mkfs] = needed.map(Result::unwrap);
        Some(Self {
            kernel: std::path::absolute(kernel).expect("the kernel"),
            drives: Vec::new(),
            qemu,
            busybox,
            mkfs,
        })
    }

    /// Runs a script that must succeed in a guest that has busybox and `files`. Passes each line of the console to
    /// `watch`, with the socket of qemu's monitor.
    pub fn run(&self, files: &[PathBuf], script: &str, mut watch: impl FnMut(&str, &Path)) {
        let directory = tempfile::tempdir().expect("a directory");
        self.fill_root(&directory.path().join("root"), files, script);
        let mut mkfs = Command::new(&self.mkfs);
        mkfs.args(["-q", "-d", "root", "disk", "2G"]);
        let made = mkfs.current_dir(&directory).output().expect("mkfs.ext4");
        assert!(made.status.success(), "{made:?}");

        let machine = "-nodefaults -no-reboot -display none -serial stdio -accel tcg -smp 2 -m 1G \
                       -monitor unix:monitor,server,nowait -drive file=disk,format=raw,if=none,id=disk,cache=unsafe \
                       -device nvme,serial=1,drive=disk";
        let boot = "console=ttyS0 quiet panic=-1 mitigations=off root=/dev/nvme0n1 rootwait rw";
        let mut qemu = Command::new(&self.qemu);
        qemu.args(machine.split(' ')).current_dir(&directory);
        qemu.args(self.drives.iter().flat_map(|drive| ["-drive", drive]));
        qemu.arg("-kernel").arg(&self.kernel).arg("-append");
        qemu.arg(format!(
            "{boot} init={} -- sh /init",
            self.busybox.display()
        ));
        let booted = (0..BOOTS_MAX).find_map(|_| Guest::start(&mut qemu));
        let guest = booted.expect("the kernel boots");
        loop {
            let line = guest.next_line(SILENCE_MAX).expect("the guest goes on");
            // A test program succeeds if its filter names no test, as after a rename.
            assert!(
                !line.contains("running 0 tests"),
                "a filter matches no test"
            );
            if line.contains(PASSED) {
                return;
            }
            watch(&line, &directory.path().join("monitor"));
        }
    }

    /// Copies the files and their libraries into the guest, at the same paths as on the host.
    fn fill_root(&self, root: &Path, files: &[PathBuf], script: &str) {
        for program in files.iter().chain([&self.busybox]) {
            let listed = Command::new("ldd").arg(program).output().expect("ldd");
            let listed = String::from_utf8_lossy(&listed.stdout);
            let libraries = listed
                .split_whitespace()
                .filter(|word| word.starts_with('/'));
            for file in libraries.map(Path::new).chain([program.as_path()]) {
                let copy = root.join(file.strip_prefix("/").expect("a full path"));
                fs::create_dir_all(copy.parent().expect("a directory")).expect("a directory");
                fs::copy(file, copy).expect("a copy");
            }
        }
        let busybox = self.busybox.display();
        let init = format!(
            "set -ex -o pipefail
            echo {BOOTED}
            {busybox} mkdir -p /proc /sys /dev /tmp /applets
            {busybox} mount -t proc proc /proc
            {busybox} --install -s /applets
            export PATH=/applets
            mount -t sysfs sysfs /sys
            mount -t devtmpfs dev /dev
            ip link set lo up
            {script}
            echo {PASSED}
            sleep 60"
        );
        fs::write(root.join("init"), init).expect("the script");
    }
}

impl Guest {
    /// Starts the machine. Returns `None` if the kernel does not reach our script.
    fn start(qemu: &mut Command) -> Option<Self> {
        let qemu = qemu.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let (sender, console) = mpsc::channel();
        let mut guest = Self {
            qemu: Killed(qemu.expect("qemu starts")),
            console,
        };
        let output = BufReader::new(guest.qemu.0.stdout.take().expect("piped"));
        thread::spawn(move || {
            output
                .split(b'\n')
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(String::from_utf8_lossy(&line).into_owned()))
        });
        while !guest.next_line(BOOT_SILENCE_MAX)?.contains(BOOTED) {}
        Some(guest)
    }

    fn next_line(&self, patience: Duration) -> Option<String> {
        let line = self.console.recv_timeout(patience).ok()?;
        println!("{line}");
        Some(line)
    }
}
