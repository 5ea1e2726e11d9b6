//! A test helper that makes a program believe that it runs on another machine, or after another boot. It fakes the DMI
//! UUID, the boot id and the machine id in a mount namespace.

use std::process::Command;

use crate::needs::has_program;

/// The script that fakes the ids. It first unmounts the namespace's copies of other tests' FUSE mounts, which would
/// keep their daemons from exiting.
const DISGUISE: &str = r#"
awk '$3 ~ /^fuse(blk)?\.glockwork$/ { print $2 }' /proc/mounts | xargs -r umount -cl || true
mount -t tmpfs none /sys/class
mkdir -p /sys/class/dmi/id
cd /sys/class/dmi/id
echo "4c4c4544-0042-3510-8052-b4c04f56443$1" >product_uuid
echo "7f3a91c2-55de-4b08-9a61-0c2e8d47b1f$2" >boot_id
echo 9b1f0e6a2c7d48e3a5f4b8c09d3e7a12 >machine-id
mount --bind boot_id /proc/sys/kernel/random/boot_id
mount --bind machine-id /etc/machine-id
cd "$OLDPWD"
shift 2
exec "$@""#;

/// Returns whether [`disguise`] works here.
#[must_use]
pub fn may_disguise() -> bool {
    has_program(
        "mount",
        "unshare -m mount --bind /etc/machine-id /etc/machine-id",
    )
}

/// Prepares an `unshare` command, to which the caller appends a program. `hardware` is the last digit of the fake DMI
/// UUID, and `boot` that of the boot id. The machine id is always the same, as on cloned machines.
pub fn disguise(unshare: &mut Command, hardware: u8, boot: u8) -> &mut Command {
    unshare.args(["-m", "sh", "-ec", DISGUISE, "sh"]);
    unshare.args([hardware, boot].map(|digit| digit.to_string()))
}
