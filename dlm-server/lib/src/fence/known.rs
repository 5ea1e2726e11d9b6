//! Recognizes the fence agents of `ClusterLabs` without running them.
//!
//! A site's own script may ignore its action, and reboot its host whenever it runs. Only an agent that is known to
//! honour the actions `metadata` and `status` is safe to check. The program's name does not show that, because sites
//! name their scripts `fence_something` too.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The imports of an agent are within this many bytes of its start.
const HEAD_BYTES: u64 = 16 << 10;

/// The agents that are compiled programs.
const COMPILED: [&str; 3] = ["fence_kdump", "fence_virt", "fence_xvm"];

/// Returns whether a program is one of the compiled agents, or imports the Python module `fencing`, which all other
/// agents use to carry out their action.
pub(super) fn is_known_agent(path: &Path) -> bool {
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
    if read.is_err() {
        return false;
    }
    if head.starts_with(b"\x7fELF") {
        return COMPILED.iter().any(|name| path.ends_with(name));
    }
    let text = String::from_utf8_lossy(&head);
    let imports = |line: &str| line.starts_with("from fencing import ") || line == "import fencing";
    text.lines().any(imports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_known_by_its_contents() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text, is_known) in [
            ("power", "#!/usr/bin/python3\nfrom fencing import *\n", true),
            ("fence_xvm", "\x7fELF", true),
            ("fence_site", "\x7fELF", false),
            (
                "fence_site",
                "#!/bin/sh\n# from fencing import *\nreboot\n",
                false,
            ),
            ("fence_xvm", "#!/bin/sh\nreboot\n", false),
        ] {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            assert_eq!(is_known_agent(&path), is_known, "{name}: {text}");
        }
    }
}
