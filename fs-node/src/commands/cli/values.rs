//! Parses the values of `fs-node`'s flags.

use dlm_locks::Servers;
use glockwork_common::whole::seconds;
use glockwork_volume::mebibytes;
use glockwork_volume::mkfs::Size;

pub(super) fn seconds_or_forever(text: &str) -> Result<u32, &'static str> {
    match text {
        // `u32::MAX` seconds are 136 years.
        "forever" => Ok(u32::MAX),
        _ => seconds(0..=u32::MAX)(text)
            .map_err(|_| "give whole seconds, written like 10, 10s or 2m, or forever"),
    }
}

/// Checks that `text` is an address to which other hosts can connect.
pub(super) fn endpoint(text: &str) -> Result<String, &'static str> {
    match Servers::parse(text) {
        Ok(_) if !text.contains(',') => Ok(text.to_owned()),
        _ => Err("give one host and its port, such as node1:7190"),
    }
}

/// Parses a number from `MIN` to `MAX`.
pub(super) fn count<const MIN: usize, const MAX: usize>(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(number) if (MIN..=MAX).contains(&number) => Ok(number),
        _ => Err(format!("give a number in {MIN}..={MAX}")),
    }
}

/// Parses a volume's size. It needs a unit, because a bare number could mean blocks or bytes.
pub(super) fn volume_bytes(text: &str) -> Result<u64, &'static str> {
    match text.parse() {
        Ok(Size::Bytes(bytes)) => Ok(bytes),
        _ => Err("give a number with k, m, g or t, such as 20g"),
    }
}

pub(super) fn journal_mebibytes(text: &str) -> Result<u32, &'static str> {
    let size = Some(mebibytes(text)?).filter(|size| (8..=1024).contains(size));
    size.ok_or("give 8m to 1g")
}
