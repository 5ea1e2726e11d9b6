//! Tests that a host stops writing to shared storage once its `dlm agent`, the daemon that holds locks for local
//! programs, has lost them. The tests need a kernel's watchdog or device mapper, so they run as shell scripts in qemu.
//!
//! `GLOCKWORK_OLD_KERNEL` names the machine's `vmlinuz`. The same path plus `.modules` is a directory with
//! `watchdog.ko`, `softdog.ko` and `dm-mod.ko`.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use glockwork_testing::needs::has_program;
use glockwork_testing::programs::program;
use glockwork_testing::repository;
use tests::process::{Process, run};
use tokio::process::Command;

const RUN_MAX: Duration = Duration::from_secs(900);

/// Long leases, because the guest's one CPU runs unoptimized programs.
const LEASES: &str = "server-lease-ms = 5000\nsession-lease-ms = 30000\n";

/// The start of the guest's init script, which runs a lock server. Each test appends its own lines.
const INIT: &str = r#"set -eu
/bin/busybox mkdir -p /proc /sys /dev /run/lvm /run/lock/lvm /tmp /applets /data
/bin/busybox mount -t proc proc /proc
/bin/busybox --install -s /applets
export PATH=/bin:/applets GLOCKWORK_ENDPOINTS=127.0.0.1:7170 DM_DISABLE_UDEV=1
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
mount -t tmpfs data /data
ip link set lo up
await() { until "$@" >/dev/null 2>&1; do sleep 1; done; }
fails() { if "$@"; then echo "THIS HAS NOT FAILED: $*"; exit 1; fi; }
dlm-server --listen 127.0.0.1:7170 --data /data --config /settings &
await dlm health 127.0.0.1:7170
"#;

/// A program that takes the lock "volume" through the agent in its first argument, prints a line, and keeps the lock.
const HOLDER: &str = r#"#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
#include <sys/types.h>
#include <libdlm.h>
int main(int count, char **arguments) {
    struct dlm_lksb status;
    dlm_lshandle_t lockspace;
    setenv("GLOCKWORK_AGENT", arguments[1], 1);
    while (!(lockspace = dlm_create_lockspace("lvm_data", 0600))) sleep(1);
    if (dlm_ls_lock_wait(lockspace, LKM_EXMODE, &status, 0, "volume", 6, 0, 0, 0, 0)) return 1;
    printf("%s has the volume\n", arguments[1]);
    fflush(stdout);
    return pause();
}"#;

/// Copies programs to `/bin`, and their libraries to the same paths as here.
const COPY: &str = r#"mkdir -p root/bin root/etc/lvm root/lib/glockwork
for program; do
    program=$(command -v "$program")
    cp -L "$program" root/bin
    ldd "$program" | grep -o '/[^ ]*' | grep -v /libdlm | xargs -r cp -L --parents -t root
done
cp -r "$GLOCKWORK_OLD_KERNEL.modules" root/modules"#;

/// Runs `case` in a guest whose lock server has `settings`. Returns its console once the guest has ended.
async fn console(settings: &str, case: &str) -> Option<String> {
    let probe = "test -f \"$GLOCKWORK_OLD_KERNEL.modules/softdog.ko\" && test -f /usr/include/libdlm.h && \
                 for it in qemu-system-x86_64 busybox mkfs.ext4 lvmlockd cc; do command -v $it || exit; done";
    if !has_program("old-modules", probe) {
        return None;
    }
    let kernel = env::var("GLOCKWORK_OLD_KERNEL").unwrap();
    let kernel = Path::new(&kernel).canonicalize().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let shell = |script: &str| {
        let mut command = Command::new("sh");
        command.args(["-ec", script, "sh"]).current_dir(&directory);
        command.env("GLOCKWORK_OLD_KERNEL", &kernel);
        command
    };
    let ours = ["dlm", "dlm-server"].map(program);
    let stop = repository("deploy/systemd/glockwork-stop-volumes");
    let others = ["busybox", "lvm", "lvmlockd", "lvmlockctl", "dmsetup", "sh"];
    run(shell(COPY).args(ours).args(others).arg(stop)).await;
    for name in ["vgcreate", "vgchange", "lvcreate", "lvchange"] {
        symlink("lvm", path("root/bin").join(name)).unwrap();
    }
    let library = env::current_exe().unwrap().with_file_name("libdlm_lt.so");
    fs::copy(library, path("root/lib/glockwork/libdlm_lt.so.3")).unwrap();
    fs::write(path("holder.c"), HOLDER).unwrap();
    fs::write(path("root/settings"), format!("{LEASES}{settings}")).unwrap();
    fs::write(path("root/init"), format!("{INIT}{case}")).unwrap();
    run(&mut shell(
        "cc holder.c root/lib/glockwork/libdlm_lt.so.3 -Wl,-rpath,/lib/glockwork -o root/bin/holder
        mkfs.ext4 -q -d root disk 2G; truncate -s 64M shared other",
    ))
    .await;
    // The guest's clocks count instructions, so a busy host makes none of its calls late.
    let mut qemu = shell(
        "for disk in disk shared other; do
            set -- \"$@\" -drive file=$disk,format=raw,if=none,id=$disk,cache=unsafe
        done
        exec qemu-system-x86_64 -nodefaults -no-reboot -display none -serial stdio -accel tcg \
            -icount shift=1 -rtc clock=vm -m 512M \"$@\" \
            -device nvme,serial=1 -device nvme-ns,drive=disk -device nvme-ns,drive=shared -device nvme-ns,drive=other \
            -kernel \"$GLOCKWORK_OLD_KERNEL\" -append \
            'console=ttyS0 quiet no_timer_check panic=-1 mitigations=off root=/dev/nvme0n1 rootwait rw init=/bin/sh -- /init'",
    );
    let mut guest = Process::start("guest", &mut qemu, &path("console")).unwrap();
    let ended = tokio::time::timeout(RUN_MAX, guest.wait()).await;
    println!("{}", guest.log());
    ended.expect("the guest ends");
    Some(guest.log())
}

fn manual() -> String {
    fs::read_to_string(repository("docs/shared-lvm.md")).unwrap()
}

/// Returns the first code block of docs/shared-lvm.md that starts with these words.
fn block(start: &str) -> String {
    let manual = manual();
    let mut blocks = manual.split("```").filter_map(|it| it.split_once('\n'));
    let found = blocks.find(|(_, code)| code.starts_with(start));
    found.expect(start).1.to_owned()
}

/// A guest script: agent "one" loses its lock and keeps being restarted, until the watchdog resets the machine.
const RESET: &str = r#"
agent() { exec dlm agent --name one --directory /run/one --watchdog /dev/watchdog; }
refused() { fails sh -c 'exec dlm agent --watchdog "$@" 2>/tmp/said' sh ${2-/dev/watchdog}; grep "$1" /tmp/said; }
state() { grep -qx "$1" /sys/class/watchdog/watchdog0/state; }
: >/dev/watchdog; refused 'cannot reset'; rm /dev/watchdog
ip address add 10.0.0.1/32 dev lo
: >/tmp/file; refused 'cannot reset' '/tmp/file --endpoints 10.0.0.1:7170'
insmod /modules/watchdog.ko
insmod /modules/softdog.ko soft_noboot=1; refused soft_noboot; rmmod softdog
insmod /modules/softdog.ko nowayout=1; refused nowayout; rmmod softdog
insmod /modules/softdog.ko

agent & one=$!
dlm agent --name two --directory /run/two &
await test -S /run/one/hold
await state inactive
holder /run/one >/tmp/one &
await grep has /tmp/one
state active
echo "the timeout is $(cat /sys/class/watchdog/watchdog0/timeout) s"
holder /run/two &
await sh -c 'dlm locks --waiting | grep volume'

dlm evict one
await sh -c 'dlm agent status --directory /run/one | grep LOST'
echo "the locks are lost"
sleep 15
kill -9 $one; wait $one || true
refused 'it is running'
while true; do
    for signal in TERM KILL; do
        agent & one=$!
        sleep 2; kill -$signal $one; wait $one || true
    done
done
"#;

#[tokio::test]
async fn the_reset_comes_before_the_fence_ends_however_often_the_agent_is_restarted() {
    let Some(said) = console(&block("fence-command"), RESET).await else {
        return;
    };
    let after = said.split_once("the locks are lost").expect("a loss").1;
    assert!(after.contains("softdog: Initiating system reboot"));
    assert!(!said.contains("/run/two has the volume"));
    let seconds = said.split_once("the timeout is ").unwrap().1;
    let seconds = seconds.split(' ').next().unwrap();
    assert!(manual().contains(&format!("three timeouts of {seconds} s")));
}

/// A guest script: the agent loses its locks, and its stop command must disable the shared LVM volumes only.
const STOP: &str = r#"
insmod /modules/dm-mod.ko
echo 'global { use_lvmlockd = 1 } devices { obtain_device_list_from_udev = 0 use_devicesfile = 0 }
    activation { udev_sync = 0 udev_rules = 0 monitoring = 0 }' >/etc/lvm/lvm.conf
dlm agent --name one --stop-command glockwork-stop-volumes 2>/tmp/agent &
tail -F /tmp/agent &
await dlm agent status
mount -t tmpfs kernel /sys/kernel; mkdir /sys/kernel/config
mount -o bind /run/glockwork/configfs /sys/kernel/config
LD_LIBRARY_PATH=/lib/glockwork lvmlockd --foreground --adopt 1 &
await lvmlockctl --info
vgcreate --shared data /dev/nvme0n2
vgcreate data-local /dev/nvme0n3
for volume in open idle; do lvcreate -L 8m -n $volume data; done
lvcreate -L 8m -n own data-local
writes() { test -b /dev/mapper/$1 && dd if=/dev/urandom of=/dev/mapper/$1 bs=4k count=1 oflag=direct conv=notrunc 2>&1; }
writes data-open
exec 7</dev/mapper/data-open

dlm evict one
await grep 'the stop command has succeeded' /tmp/agent
fails writes data-open
fails dmsetup info data-idle
writes data--local-own

exec 7<&-
dlm fence confirm 1
set +e
"#;

#[tokio::test]
async fn the_stop_command_cuts_off_open_volumes_and_the_machine_joins_again() {
    let settings = fs::read_to_string(repository("deploy/systemd/agent.conf")).unwrap();
    assert!(settings.contains("--stop-command glockwork-stop-volumes"));
    let joins = block("# vgchange -an").replace("# ", "");
    let case = format!(
        "{STOP}{joins}await sh -c 'vgchange --lockstart; lvchange -aey data/open'
        writes data-open && echo it has passed; reboot -f"
    );
    let Some(said) = console("", &case).await else {
        return;
    };
    assert!(said.contains("it has passed"));
}
