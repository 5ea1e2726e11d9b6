//! Tests `fs-node quotacheck` on volumes that a kernel wrote with quotas off.

use std::path::Path;

use glockwork_testing::effort::sample;
use glockwork_testing::{gfs2_utils, recorded};
use glockwork_volume::ReportError;
use glockwork_volume::inspect::Part;
use glockwork_volume::quotacheck::Quotacheck;

use crate::inspect::json;

/// On this volume even the kernel's own replay leaves an invalid inode, as `fsck.gfs2` confirmed.
const DAMAGED: &str = "d_2node_4096_1802";

fn run(path: &Path, dry_run: bool) -> Result<String, ReportError> {
    let check = Quotacheck {
        image: path.into(),
        dry_run,
        json: false,
    };
    let mut out = Vec::new();
    check.run(&mut out)?;
    Ok(String::from_utf8(out).expect("a text"))
}

fn check(path: &Path, dry_run: bool) -> String {
    run(path, dry_run).expect("a count")
}

fn inspect(path: &Path) -> serde_json::Value {
    json(path, Some(Part::Quotas))
}

#[test]
fn quotacheck_corrects_the_recorded_usage() {
    for volume in sample(recorded::CLEAN.into_iter().chain(recorded::DIRTY)) {
        let directory = recorded::directory();
        let path = directory.path().join("image");
        recorded::write(&recorded::image(volume), &path);
        if volume == DAMAGED {
            let refused = run(&path, true).unwrap_err().to_string();
            assert!(refused.contains("fsck.gfs2"), "{refused}");
            continue;
        }
        let before = inspect(&path);
        let wrong = check(&path, true);
        assert!(!wrong.starts_with("0 of "), "{volume}: {wrong}");
        assert_eq!(inspect(&path), before, "{volume}: a dry run changed it");
        assert_eq!(check(&path, false), wrong.replace(" are ", " were "));
        assert!(check(&path, true).starts_with("0 of "), "{volume}");
        assert!(check(&path, false).starts_with("0 of "), "{volume}");
        let after = inspect(&path);
        let quotas = after.as_array().expect("quotas").iter();
        for (quota, before) in quotas.zip(before.as_array().expect("quotas")) {
            assert_eq!(quota["bytes"], quota["bytes_said"], "{volume}");
            assert_eq!(quota["bytes"], before["bytes"], "{volume}");
        }
        if let Some((code, says)) = gfs2_utils::verdict(&path) {
            // `fsck.gfs2` reports inodes that were unlinked but still open, as it does without a quotacheck.
            let expected = recorded::expected(volume);
            let wanted = match expected["dirty"].as_bool() {
                Some(true) => &expected["fsck_n_after_replay_and_umount"]["exit"],
                _ => &expected["fsck_n_image"]["exit"],
            };
            assert_eq!(code, *wanted, "{volume}: {says}");
        }
    }
}
