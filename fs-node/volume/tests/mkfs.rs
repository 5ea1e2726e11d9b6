//! Tests `fs-node mkfs` on image files.

use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Parser;
use glockwork_testing::gfs2_utils;
use glockwork_testing::needs::has_installed;
use glockwork_volume::mkfs::{Mkfs, MkfsError, Report};
use glockwork_volume::replay::{self, JournalState};
use glockwork_volume::{Access, Device};

#[derive(Debug, Parser)]
struct Cli {
    #[command(flatten)]
    mkfs: Mkfs,
}

fn mkfs(device: &Path, arguments: &str) -> Result<String, MkfsError> {
    let words = arguments.split_whitespace().map(PathBuf::from);
    let words = ["mkfs".into(), device.into()].into_iter().chain(words);
    let cli = Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{error}"));
    let mut out = Vec::new();
    cli.mkfs.run(&mut out)?;
    Ok(String::from_utf8(out).expect("a text"))
}

/// Asserts that `fsck.gfs2`, if it is installed, finds no fault in the volume.
fn assert_passes_fsck(volume: &Path) {
    if let Some((code, complaints)) = gfs2_utils::verdict(volume) {
        assert_eq!((code, complaints.as_str()), (0, ""));
    }
}

#[test]
fn only_its_owner_can_read_a_new_image() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("image");
    let mode = || path.metadata().expect("an image").permissions().mode() & 0o777;
    mkfs(&path, "32m -J 8").expect("a volume");
    assert_eq!(mode(), 0o600);

    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o660)).expect("a mode");
    mkfs(&path, "-O -J 8").expect("a volume");
    assert_eq!(mode(), 0o660, "the operator's choice stays");
}

#[test]
fn a_file_becomes_a_volume() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("shared.img");
    let missing = mkfs(&path, "").expect_err("no size was given");
    assert!(missing.to_string().ends_with("after the name, such as 1g"));
    assert!(!path.exists(), "a failure left a file");

    let text = mkfs(
        &path,
        "64m -J 8 -j 2 -U 1b4e28ba-2fa1-11d2-883f-b9a761bde3fb",
    );
    let expected = format!(
        "volume        {}
format        gfs2, 1802
size          64.0 MiB, 16,384 blocks of 4,096 bytes
groups        3 resource groups
journals      2 of 8 MiB
locks         lock_dlm, table glockwork:shared-1b4e28ba
uuid          1b4e28ba-2fa1-11d2-883f-b9a761bde3fb
",
        path.display()
    );
    assert_eq!(text.expect("a volume"), expected);
    assert_eq!(path.metadata().expect("a file").len(), 64 << 20);
    assert_passes_fsck(&path);

    let device = Device::open(&path, Access::Read).expect("a volume");
    let report = replay::look(&device).expect("journals");
    let mut journals = report.journals.iter();
    assert!(journals.all(|journal| journal.state == JournalState::Clean));
    assert_eq!(report.journals.len(), 2);
}

#[test]
fn an_existing_volume_is_overwritten_only_on_request() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("volume");
    let report = |arguments: &str| -> Report {
        let json = mkfs(&path, arguments).expect("a volume");
        serde_json::from_str(&json).expect("a report")
    };
    let first = report("32m -p lock_nolock -b 1024 --json");
    assert!(first.made && first.lock_table.is_empty() && first.block_size == 1024);
    let refused = mkfs(&path, "").expect_err("a volume exists").to_string();
    let expected = "there is a gfs2 filesystem on it; add -O to overwrite it";
    assert!(refused.ends_with(expected), "{refused}");

    let found = report("90m --if-missing --json");
    assert!(!found.made && found.uuid == first.uuid);
    assert_eq!(mkfs(&path, "-O -q").expect("a volume"), "");
    let device = Device::open(&path, Access::Read).expect("a volume");
    assert_ne!(device.superblock().uuid[..], [0; 16]);
    assert_eq!(device.superblock().lock_protocol, "lock_dlm");
    assert_passes_fsck(&path);
}

#[test]
fn invalid_options_give_a_one_line_error() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("volume");
    for (arguments, complaint) in [
        ("8m", "need a volume of 16 MiB or more"),
        ("64m -J 7", "a journal must have 8 to 1024 MiB, not 7"),
        (
            "64m -j 5 -J 8",
            "5 journals of that size need a volume of 80 MiB",
        ),
        ("64m -r 31", "a resource group must have 32 to 2048 MiB"),
        (
            "64m -p lock_gulm",
            "the lock protocol must be lock_dlm or lock_nolock",
        ),
        (
            "64m -t cluster",
            "the lock table must be CLUSTER:FILESYSTEM",
        ),
        ("64m -o format=1803", "there is no format 1803"),
        ("64m -o sunit=65536", "the stripe unit and width"),
    ] {
        let error = mkfs(&path, arguments).expect_err(arguments).to_string();
        assert!(error.contains(complaint), "{arguments}: {error}");
        assert!(!error.contains('\n'), "{error}");
        assert!(!path.exists(), "{arguments}: a failure left a file");
    }
    let error = mkfs(directory.path(), "64m").expect_err("a directory");
    assert!(matches!(error, MkfsError::Kind { .. }));
}

/// `tunegfs2` from gfs2-utils recognizes the volume.
#[test]
fn tunegfs2_reads_a_new_volume() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("volume");
    mkfs(&path, "20m -t cluster:name").expect("a volume");
    if !has_installed("gfs2-utils", "tunegfs2") {
        return;
    }
    let output = Command::new("tunegfs2").arg("-l").arg(&path).output();
    let output = output.expect("tunegfs2 runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{output:?}");
    assert!(
        text.contains("cluster:name") && text.contains("lock_dlm"),
        "{text}"
    );
}

#[test]
fn data_that_leaves_the_first_mib_blank_is_overwritten_only_on_request() {
    const BYTES: u64 = 64 << 20;
    if !has_installed("mount", "blkid") {
        return;
    }
    let signatures: [(&str, u64, &[u8]); 3] = [
        ("VMFS_volume_member", 1 << 20, b"\x0d\xd0\x01\xc0"),
        ("VMFS", 2 << 20, b"\x5e\xf1\xab\x2f"),
        ("lsi_mega_raid_member", BYTES - 512, b"$XIDE$"),
    ];
    for (kind, at, signature) in signatures {
        let disk = tempfile::NamedTempFile::new().expect("a file");
        disk.as_file().set_len(BYTES).expect("a size");
        disk.as_file().write_all_at(signature, at).expect("written");
        let before = std::fs::read(&disk).expect("read");
        for arguments in ["-J 8", "-J 8 --if-missing"] {
            let said = mkfs(disk.path(), arguments).expect_err(kind).to_string();
            assert!(said.contains(kind) && said.contains("add -O"), "{said}");
        }
        assert!(std::fs::read(&disk).expect("read") == before, "{kind}");
        mkfs(disk.path(), "-J 8 -O").expect("a volume");
    }
}
