//! Identifies this host and its current boot.
//!
//! A reboot proves that the sessions of the earlier boot have stopped writing, so they need no fence. However, a clone
//! of the host's disk also has a different boot ID, while the original may still be running. To tell a reboot from a
//! clone, we compare the hardware ID, which a copy of the disk does not include, as well as `/etc/machine-id`. If
//! either ID is missing or is a vendor's placeholder, a reboot proves nothing.

use std::fs;

use serde::{Deserialize, Serialize};

/// The files with the host's id from the firmware or hypervisor. A copy of its disks does not include this id.
const HARDWARE: [&str; 2] = [
    "/sys/class/dmi/id/product_uuid",
    "/sys/firmware/devicetree/base/serial-number",
];

/// Prefixes of the ids that vendors leave in a whole series of mainboards, without dashes.
const PLACEHOLDERS: [&str; 6] = [
    "03000200040005000006000700080009",
    "00020003000400050006000700080009",
    "123456781234567890abcddeefaabbcc",
    "7856341234127856",
    "0123456789",
    "1234567890",
];

/// An id with fewer distinct digits than this, such as all zeros, is a placeholder too.
const DIGITS_MIN: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Machine {
    pub(super) boot: Option<String>,
    /// The hardware id and the installation's `/etc/machine-id`, if both are known.
    pub(super) identity: Option<(String, String)>,
}

impl Machine {
    pub(super) fn here() -> Self {
        let [hardware, installation] = machine_ids();
        Self {
            boot: read("/proc/sys/kernel/random/boot_id"),
            identity: hardware.zip(installation),
        }
    }

    pub(super) fn is_same_boot(&self, other: &Self) -> bool {
        self.boot.is_some() && self.boot == other.boot
    }

    /// Returns whether `other` is certainly this host in a different boot.
    pub(super) fn is_other_boot(&self, other: &Self) -> bool {
        let boots = self.boot.as_ref().zip(other.boot.as_ref());
        let is_same = self.identity.is_some() && self.identity == other.identity;
        is_same && boots.is_some_and(|(one, other)| one != other)
    }
}

/// Reads the hardware id and the installation's `/etc/machine-id`.
#[must_use]
pub fn machine_ids() -> [Option<String>; 2] {
    [HARDWARE.into_iter().find_map(read), read("/etc/machine-id")]
}

fn read(path: &str) -> Option<String> {
    unique_id(&fs::read_to_string(path).ok()?)
}

/// Returns the hexadecimal number in a file's text, unless it is a placeholder that other hosts may share.
fn unique_id(text: &str) -> Option<String> {
    let text = text.trim_matches(['\0', '\n', ' ']);
    let id = text.replace('-', "").to_ascii_lowercase();
    let digits = "0123456789abcdef".matches(|digit| id.contains(digit));
    let is_unique = id.chars().all(|digit| digit.is_ascii_hexdigit())
        && digits.count() >= DIGITS_MIN
        && !PLACEHOLDERS.iter().any(|one| id.starts_with(one));
    is_unique.then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_ids_are_rejected() {
        for text in [
            "",
            "uninitialized\n",
            "Not Settable\n",
            "00000000-0000-0000-0000-000000000000\n",
            "FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF\n",
            "03000200-0400-0500-0006-000700080009\n",
            "12345678-1234-5678-90AB-CDDEEFAABBCC\n",
            "0123456789ABCDEF\0",
        ] {
            assert_eq!(unique_id(text), None, "{text}");
        }
        assert!(unique_id("4c4c4544-0042-3510-8052-b4c04f564433\n").is_some());
        assert!(unique_id("10000000a3f29c41\0").is_some());
    }
}
