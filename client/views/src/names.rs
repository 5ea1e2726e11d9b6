//! Parses a resource name that a user typed: a plain name, or the short form of a gfs2 glock's type and number.

use dlm_core::ResourceName;
use glock_core::{GlockName, GlockType};

use crate::pattern::inode_number;
use crate::ranges;

/// Returns the resources that a text may stand for, the most likely first. It is read as listings show names: a glock
/// as `inode 0x102ab` or `2/102ab`, and a byte as `\xNN`. A text that looks like a glock may also be a plain name. The
/// result is empty if the text is not a valid name.
#[must_use]
pub fn names(text: &[u8]) -> Vec<ResourceName> {
    let glock = std::str::from_utf8(text).ok().and_then(glock);
    let plain = ResourceName::new(&unescaped(text)).ok();
    let mut names: Vec<ResourceName> = glock.map(GlockName::resource).into_iter().collect();
    names.extend(plain.filter(|plain| !names.contains(plain)));
    names
}

/// Works like [`names`], and also reads the text as an inode number or a range.
#[must_use]
pub fn names_in(lockspace: &str, text: &[u8]) -> Vec<ResourceName> {
    let (mut all, text) = (names(text), String::from_utf8_lossy(text));
    let range = ranges::name_of(&text).and_then(|name| ResourceName::new(name.as_bytes()).ok());
    let of_file = inode_number(&text)
        .into_iter()
        .flat_map(|inode| of_file(lockspace, inode));
    let more = Vec::from_iter(of_file.chain(range).filter(|name| !all.contains(name)));
    all.extend(more);
    all
}

/// Lists a file's main resources in a lockspace. Every range lock also takes the block of the whole file.
#[must_use]
pub fn of_file(lockspace: &str, number: u64) -> Vec<ResourceName> {
    if lockspace.ends_with(ranges::SUFFIX) {
        return Vec::from_iter(ResourceName::new(format!("{number:x} *").as_bytes()));
    }
    [GlockType::Inode, GlockType::Flock]
        .map(|kind| GlockName { kind, number }.resource())
        .into()
}

/// Parses `2/102ab` or `inode 0x102ab`.
fn glock(text: &str) -> Option<GlockName> {
    if let Some((kind, number)) = text.split_once('/') {
        let kind: u64 = kind.parse().ok()?;
        let kind = GlockType::ALL
            .into_iter()
            .find(|&each| each as u64 == kind)?;
        let number = u64::from_str_radix(number, 16).ok()?;
        return Some(GlockName { kind, number });
    }
    let (kind, number) = text.split_once(' ')?;
    let kind = match kind {
        "nondisk" => GlockType::Nondisk,
        "inode" => GlockType::Inode,
        "rgrp" => GlockType::Rgrp,
        "meta" => GlockType::Meta,
        "iopen" => GlockType::Iopen,
        "flock" => GlockType::Flock,
        "quota" => GlockType::Quota,
        "journal" => GlockType::Journal,
        _ => return None,
    };
    let number = match number.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16),
        None => number.parse(),
    };
    let number = number.ok()?;
    Some(GlockName { kind, number })
}

/// Replaces each `\xNN` with its byte. Any other backslash is literal.
fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let [first, after @ ..] = rest {
        rest = after;
        let digits = match (first, after) {
            (b'\\', [b'x', high, low, ..]) => std::str::from_utf8(&[*high, *low])
                .ok()
                .filter(|digits| digits.bytes().all(|each| each.is_ascii_hexdigit()))
                .and_then(|digits| u8::from_str_radix(digits, 16).ok()),
            _ => None,
        };
        bytes.push(digits.unwrap_or(*first));
        if digits.is_some() {
            rest = &after[3..];
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::graph::Object;

    #[test]
    fn names_from_listings_are_parsed_back() {
        for kind in GlockType::ALL {
            let number = if kind == GlockType::Journal {
                3
            } else {
                0x102ab
            };
            let glock = GlockName { kind, number };
            let object = Object {
                lockspace: String::new(),
                name: glock.resource(),
            };
            for shown in [object.resource(), glock.to_string()] {
                assert_eq!(names(shown.as_bytes())[0], object.name, "{shown}");
            }
        }
        for name in [&b"nightly"[..], b"a\n\xff\\", b" ", b"\\x0g"] {
            let name = ResourceName::new(name).expect("a name");
            assert_eq!(names(name.to_string().as_bytes()), [name]);
        }
        assert_eq!(names(b"a\xff").len(), 1);
    }

    #[test]
    fn a_glock_name_may_also_be_a_plain_name() {
        let both = names(b"2/102ab");
        assert_eq!(both[0], GlockName::inode(0x102ab).resource());
        assert_eq!(both[1].as_bytes(), b"2/102ab");
        for plain in [&b"7/102ab"[..], b"inode x", b"job 1", b"2/", b"2/xyz"] {
            assert_eq!(names(plain).len(), 1, "{plain:?}");
        }
    }

    #[test]
    fn an_overlong_text_matches_no_resource() {
        assert_eq!(names(&[b'a'; 65]), []);
    }
}
