//! Lets a program believe that it runs on another machine, or after another boot.

use std::process::Command;

use crate::needs::has_program;

/// It first drops its copies of other tests' mounts, which would keep their daemons from ending.
const DISGUISE: &str = r#"
awk '$3 == "fuse.glockwork" { print $2 }' /proc/mounts | xargs -r umount -cl || true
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

/// Makes a command of `unshare` run its further arguments on the `hardware` and in the `boot` with these digits. All
/// machines have the same installation, as clones do.
pub fn disguise(unshare: &mut Command, hardware: u8, boot: u8) -> &mut Command {
    unshare.args(["-m", "sh", "-ec", DISGUISE, "sh"]);
    unshare.args([hardware, boot].map(|digit| digit.to_string()))
}
