//! Rewrites the command line of `fs-node` into plain flags for clap. This handles the option lists after `-o`, and
//! calls by mount(8) and umount(8), which run the program as their helper.

use std::ffi::OsString;
use std::path::Path;

use clap::{Args, ValueEnum};

use crate::commands::cli::{MountArgs, Switch};

/// Options that are meant for mount(8) or systemd, or that ask for a behaviour that every mount has.
const IGNORED: [&str; 20] = [
    "",
    "defaults",
    "auto",
    "noauto",
    "_netdev",
    "nofail",
    "user",
    "nouser",
    "users",
    "owner",
    "group",
    "comment",
    "acl",
    "nodiratime",
    "default_permissions",
    "user_xattr",
    // A remount gets the kernel's list of the mount's options.
    "user_id",
    "group_id",
    "max_read",
    "blksize",
];

/// Returns the command line for clap, or a usage error.
pub(crate) fn rewrite(mut words: Vec<OsString>) -> Result<Vec<OsString>, String> {
    let program = words
        .first()
        .and_then(|path| Path::new(path).file_name()?.to_str());
    let command: &[&str] = match program {
        Some("mount.fuse.glockwork" | "mount.fuseblk.glockwork") => &["fs-node", "mount"],
        Some("umount.fuse.glockwork" | "umount.fuseblk.glockwork") => {
            &["fs-node", "umount", "--lenient"]
        }
        _ => &[],
    };
    if !command.is_empty() {
        words.splice(..1, command.iter().map(OsString::from));
    }
    if words.get(1).is_none_or(|command| command != "mount") {
        return Ok(words);
    }
    let is_sloppy = words.iter().any(|word| word == "-s");
    let (mut words, mut plain) = (words.into_iter(), Vec::new());
    while let Some(word) = words.next() {
        let list = match word.to_str().and_then(|word| word.strip_prefix("-o")) {
            Some("") => words.next().and_then(|list| list.into_string().ok()),
            Some(list) => Some(list.to_owned()),
            None => {
                plain.push(word);
                continue;
            }
        };
        for option in split(&list.ok_or("-o needs options, such as -o ro,noatime")?) {
            plain.extend(flag(&option, is_sloppy)?.map(OsString::from));
        }
    }
    Ok(plain)
}

/// Splits a list at its commas, except those between the addresses of `endpoints`.
fn split(list: &str) -> Vec<String> {
    let mut options: Vec<String> = Vec::new();
    for piece in list.replace('"', "").split(',') {
        let is_address = piece.contains(':') && !piece.contains('=');
        match options.last_mut() {
            Some(last) if is_address && last.starts_with("endpoints=") => last.extend([",", piece]),
            _ => options.push(piece.to_owned()),
        }
    }
    options
}

fn flag(option: &str, is_sloppy: bool) -> Result<Option<String>, String> {
    if let Some(flag) = flag_for_gfs2(option) {
        return flag;
    }
    let (key, value) = option.split_at(option.find('=').unwrap_or(option.len()));
    let long = key.replace('_', "-");
    let command = MountArgs::augment_args(clap::Command::new("mount"));
    if Switch::from_str(option, false).is_ok() {
        Ok(Some(format!("-o{option}")))
    } else if command
        .get_arguments()
        .any(|flag| flag.get_long() == Some(&long))
    {
        Ok(Some(format!("--{long}{value}")))
    } else if is_sloppy || IGNORED.contains(&key) || key.to_lowercase().starts_with("x-") {
        Ok(None)
    } else {
        Err(format!(
            "there is no mount option {option}; fs-node mount --help lists them"
        ))
    }
}

/// Translates an option of gfs2(5) that has the same meaning here. Returns `None` for any other.
fn flag_for_gfs2(option: &str) -> Option<Result<Option<String>, String>> {
    let flag = |flag: &str| Ok(Some(flag.to_owned()));
    Some(match option.split_once('=').unwrap_or((option, "")) {
        ("lockproto", "lock_dlm") => flag("--in-cluster"),
        ("lockproto", "lock_nolock") => flag("--alone"),
        ("lockproto", _) => Err(format!(
            "{option} is not supported; use lockproto=lock_dlm, or lock_nolock for a single host"
        )),
        // As in the superblock, the name of the cluster does not matter.
        ("locktable", table) => match table.split_once(':').map_or(table, |(_, name)| name) {
            "" => Err(format!(
                "{option} names no filesystem; use locktable=CLUSTER:NAME"
            )),
            name => flag(&format!("--lockspace={name}")),
        },
        ("quota", "") => flag("--quota=on"),
        ("noquota", "") => flag("--quota=off"),
        ("data", "ordered") | ("errors", "withdraw") => Ok(None),
        ("barrier" | "nodiscard" | "nosuiddir", "") => Ok(None),
        ("commit", seconds) => match seconds.parse::<u32>() {
            Ok(5..) => Ok(None),
            _ => Err(format!(
                "{option} is not supported: a mount commits its changes every 5 s; leave it out, or use sync"
            )),
        },
        // These options only tune the kernel's gfs2, and do not affect any file.
        ("rgrplvb" | "norgrplvb" | "discard", "") => Ok(None),
        ("statfs_quantum" | "statfs_percent" | "quota_quantum", number)
            if number.parse::<u32>().is_ok() =>
        {
            Ok(None)
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(line: &str) -> Result<OsString, String> {
        let words = rewrite(line.split(' ').map(OsString::from).collect())?;
        Ok(words.join(" ".as_ref()))
    }

    #[test]
    fn options_become_flags() {
        let line = "/sbin/mount.fuse.glockwork v d -o ro,_netdev,endpoints=a:1,[::1]:2,x-a=b:c,allow_other -ohold_ms=3";
        assert_eq!(
            rewritten(line).unwrap(),
            "fs-node mount v d -oro --endpoints=a:1,[::1]:2 --allow-other --hold-ms=3"
        );
        for line in ["fs-node mkfs -o align=0", "fs-node"] {
            assert_eq!(rewritten(line).unwrap(), line);
        }
        assert!(rewritten("fs-node mount -o colour").is_err());
        assert!(rewritten("fs-node mount -s -o colour").is_ok());
    }

    #[test]
    fn gfs2_options_are_accepted_only_if_they_mean_the_same_here() {
        for (options, flags) in [
            ("lockproto=lock_dlm,data=ordered,barrier", "--in-cluster"),
            ("locktable=site:data,quota", "--lockspace=data --quota=on"),
            ("lockproto=lock_nolock,noquota", "--alone --quota=off"),
            ("rgrplvb,commit=30,statfs_quantum=0,discard,ro", "-oro"),
        ] {
            let line = rewritten(&format!("fs-node mount -o {options}")).unwrap();
            assert_eq!(line, *format!("fs-node mount {flags}"));
        }
        for option in [
            "lockproto=lock_gulm",
            "locktable=site:",
            "data=writeback",
            "commit=1",
            "statfs_quantum=soon",
        ] {
            let error = rewritten(&format!("fs-node mount -o {option}")).unwrap_err();
            assert!(error.contains(option), "{error}");
        }
    }
}
