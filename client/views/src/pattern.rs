//! Matches resource names against a user's pattern, in which `*` stands for any text and `?` for one character.

use wildmatch::WildMatch;

use crate::graph::Object;

/// Returns whether the whole name matches the pattern.
#[must_use]
pub fn fits(pattern: &str, name: &str) -> bool {
    WildMatch::new(pattern).matches(name)
}

/// Returns whether the pattern matches any spelling of a resource's name: the displayed one (`inode 0x102ab`,
/// `nightly`), `2/102ab` for a gfs2 glock, or the name with `\xNN` for every byte that is not printable ASCII.
/// A file's resources also match its inode number in decimal, as `6972` or `inode 6972`.
#[must_use]
pub fn fits_object(pattern: &str, object: &Object) -> bool {
    let matcher = WildMatch::new(pattern);
    // This escapes bytes that are not UTF-8, so the matcher only ever sees text.
    let name = object.name.to_string();
    let glock = object.glock();
    let as_glock = glock.map(|glock| [object.resource(), glock.to_string()]);
    matcher.matches(&name)
        || inode_number(pattern).is_some_and(|number| object.inode() == Some(number))
        || object.range().is_some_and(|(inode, _)| matcher.matches(&object.resource()) || pattern == format!("inode {inode:#x}"))
        || as_glock.iter().flatten().any(|name| matcher.matches(name))
        // Only if the pattern contains an escape. Otherwise `*3*` would match `büro`.
        || (pattern.contains("\\x") && matcher.matches(&in_ascii(&name)))
}

/// Parses an inode number as `ls -i` prints it.
#[must_use]
pub fn inode_number(text: &str) -> Option<u64> {
    text.strip_prefix("inode ").unwrap_or(text).parse().ok()
}

fn in_ascii(shown: &str) -> String {
    let spelled = |byte: u8| match byte {
        ..0x80 => char::from(byte).to_string(),
        _ => byte.escape_ascii().to_string(),
    };
    shown.bytes().map(spelled).collect()
}

#[cfg(test)]
mod tests {
    use dlm_core::ResourceName;

    use super::*;

    #[test]
    fn stars_and_question_marks() {
        for (pattern, name, expected) in [
            ("job", "job", true),
            ("job", "jobs", false),
            ("job*", "jobs", true),
            ("*ob*s", "job of jobs", true),
            ("j?b", "jéb", true),
            ("j?b", "jb", false),
            ("*", "", true),
            ("", "", true),
            ("?", "", false),
            ("*a*a*a*a*b", &"a".repeat(64), false),
            ("inode 0x*", "inode 0x102ab", true),
        ] {
            assert_eq!(fits(pattern, name), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn a_glock_has_several_names() {
        let glock = &b"       2           102ab"[..];
        for (pattern, name, expected) in [
            ("night*", &b"nightly"[..], true),
            ("night", b"nightly", false),
            ("a\\x0a", b"a\n", true),
            ("a\\xff*", b"a\xffb", true),
            ("a*b", b"a\xffb", true),
            ("a\\xfe*", b"a\xffb", false),
            ("inode *", glock, true),
            ("2/102ab", glock, true),
            ("66219", glock, true),
            ("inode 66219", glock, true),
            ("6621", glock, false),
            ("       2*", glock, true),
            ("inode *", b"2/102ab", false),
        ] {
            let object = Object {
                lockspace: "volume".into(),
                name: ResourceName::new(name).expect("a name"),
            };
            assert_eq!(fits_object(pattern, &object), expected, "{pattern}");
        }
    }
}
