//! Test workloads that run fio, SQLite and git on two nodes at once; `shared.rs` runs them. A *site* is one directory
//! seen through two mounts, and a *side* selects the mount.

use std::fs;

use glockwork_testing::needs::{has, has_installed};

use crate::site::{Site, together};
use crate::stage::{Stage, run, succeeds};

pub(crate) fn fio_crosses_with_psync(site: &Site<'_>) {
    fio(site, "psync");
}

pub(crate) fn fio_crosses_with_libaio(site: &Site<'_>) {
    fio(site, "libaio");
}

pub(crate) fn fio_crosses_with_io_uring(site: &Site<'_>) {
    if has_io_uring(site.stage) {
        fio(site, "io_uring");
    }
}

/// Returns whether fio can use io_uring. Container engines forbid it by default.
pub(crate) fn has_io_uring(stage: &Stage) -> bool {
    let probe = "--name=probe --ioengine=io_uring --filename=/dev/zero --size=4k";
    let works = succeeds(stage.command("fio").args(probe.split(' ')));
    has("io_uring", works.then_some(()).ok_or("fio cannot use it"))
}

/// Does direct I/O *crosswise*: each node writes its own file from a buffer that is mapped from the other node's file.
fn fio(site: &Site<'_>, engine: &str) {
    if !has_installed("fio", "fio") {
        return;
    }
    for side in [0, 1] {
        fs::write(site.path(side, &format!("file{side}")), vec![0; 2 << 20]).unwrap();
    }
    // A buffer is at the start of its file, and the offset keeps the data clear of it.
    let options = "--direct=1 --iodepth=4 --offset=1m --size=1m --rw=randwrite --bs=16k \
                   --verify=crc32c --verify_fatal=1 --verify_state_save=0";
    let mut fio = site.stage.command("fio");
    fio.args(["--ioengine", engine]).args(options.split(' '));
    for side in [0, 1] {
        let [data, buffer] = [side, 1 - side].map(|file| site.path(side, &format!("file{file}")));
        fio.args(["--name=crossed", "--filename"]).arg(data);
        fio.arg(format!("--iomem=mmapshared:{}", buffer.display()));
    }
    let report = run(&mut fio);
    assert_eq!(report.matches("total=64,64,").count(), 2, "{report}");
}

pub(crate) fn sqlite_commits_with_a_journal(site: &Site<'_>) {
    sqlite(site, "delete");
}

/// Relies on coherent mappings: the connections share the log's index through one.
pub(crate) fn sqlite_commits_with_a_write_ahead_log(site: &Site<'_>) {
    sqlite(site, "wal");
}

fn sqlite(site: &Site<'_>, mode: &str) {
    if !has_installed("sqlite3", "sqlite3") {
        return;
    }
    let sql = |side, text: &str| {
        let script = format!("sqlite3 -bail -cmd '.timeout 200000' base <<END\n{text}\nEND");
        site.sh(side, &script)
    };
    let create = format!("pragma journal_mode={mode}; create table t(n unique, filling);");
    assert_eq!(sql(0, &create).trim(), mode);
    // A stale count breaks the constraint. Without the pause, one connection would keep the other out.
    let insert = "begin immediate; insert into t select count(*), randomblob(3000) from t; commit;\n\
                  .system sleep 0.01\n";
    together::<2, _>(|side, _| sql(side, &insert.repeat(25)));
    for side in [0, 1] {
        let check = "pragma integrity_check; select count(*), max(n) from t;";
        assert_eq!(sql(side, check), "ok\n50|49\n");
    }
}

/// Runs a script in which git ignores the developer's settings.
pub(crate) fn git(site: &Site<'_>, side: usize, script: &str) -> String {
    // A hook that runs the tests passes on variables that name the developer's repository.
    let isolated = "unset $(git rev-parse --local-env-vars)
        export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1 EMAIL=test@example.org
        export GIT_AUTHOR_NAME=test GIT_COMMITTER_NAME=test";
    site.sh(side, &format!("{isolated}\n{script}"))
}

/// Commits to one repository from two work trees, and checks each tree from the other node.
pub(crate) fn git_shares_a_repository(site: &Site<'_>) {
    if !has_installed("git", "git") {
        return;
    }
    let git = |side, script: &str| git(site, side, script);
    git(0, "git init -q --bare shared");
    together::<2, _>(|side, _| {
        let script = format!(
            "git init -q tree{side}; cd tree{side}; git config maintenance.auto false
             for n in 1 2 3; do
                 seq ${{n}}000 >$n; echo {side} >>all; git add .; git commit -qm $n
                 git push -q --receive-pack='git -c receive.autogc=false receive-pack' \
                     ../shared HEAD:refs/heads/side{side}
             done"
        );
        git(side, &script)
    });
    git(1, "git -C shared gc -q");
    for side in [0, 1] {
        let script = format!(
            "git -C tree{side} status --porcelain; cd shared; git fsck --strict; git rev-list --all --count"
        );
        assert_eq!(git(side + 1, &script), "6\n");
    }
}
