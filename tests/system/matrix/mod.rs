//! Runs 192 reads and writes on a filesystem node, with buffers in every kind of memory, and compares the results with
//! those recorded on Linux's gfs2. It also checks that docs/matrix.md shows these results.

mod page;
mod recording;
mod stage;

use std::fs;
use std::time::Duration;

use fs_node::Policy;
use glockwork_testing::needs::has_gfs2_utils;
use glockwork_testing::repository;
use tests::cluster::{Watchdog, has_userfaultfd};

use page::{PATH, page};
use recording::{Answer, Recorded, recorded};
use stage::Stage;

/// The time after which one case counts as hung.
const LIMIT: Duration = Duration::from_secs(180);

/// A node's policies for page faults in an I/O's buffer, except the one that can deadlock.
const DEADLOCK_FREE: [Policy; 3] = [Policy::Nofault, Policy::TryCycle, Policy::Ordered];

/// Runs all cases under one policy. Reports all mismatches together, because there is rarely only one.
fn answers(policy: Policy) -> Vec<(Recorded, Answer)> {
    let stage = Stage::new(policy);
    let answers: Vec<_> = recorded()
        .into_iter()
        .map(|recorded| {
            let what = format!("{:?} under {}", recorded.case, policy.name());
            let _watchdog = Watchdog::start(stage.endpoint(), what, LIMIT);
            let ours = stage.run(recorded.case);
            (recorded, ours)
        })
        .collect();
    let _watchdog = Watchdog::start(stage.endpoint(), policy.name(), LIMIT);
    let cluster = stage.end();
    if has_gfs2_utils() {
        tests::volume::check(&cluster.volume());
    }
    let is_wrong = |(recorded, ours): &&(Recorded, Answer)| match &recorded.answer {
        // The kernel's gfs2 hangs on a read into a mapping of the same bytes. The node must complete it.
        Answer::Never => *ours != Answer::Bytes(recorded.case.len),
        answer => ours != answer,
    };
    let wrong = answers.iter().filter(is_wrong);
    let wrong: Vec<String> = wrong.map(|answer| format!("{answer:?}")).collect();
    assert!(wrong.is_empty(), "under {}: {wrong:#?}", policy.name());
    answers
}

#[test]
fn every_io_ends_as_on_the_kernels_gfs2() {
    if !has_userfaultfd() {
        return;
    }
    let [first, rest @ ..] = DEADLOCK_FREE.map(answers);
    for other in rest {
        assert_eq!(first, other, "the policies answer the same");
    }
    let page = page(&first);
    let path = repository(PATH);
    if std::env::var_os("GLOCKWORK_WRITE").is_some() {
        fs::write(&path, &page).expect("the page can be written");
    }
    let there = fs::read_to_string(&path).unwrap_or_default();
    assert!(
        there == page,
        "{PATH} is stale; write it again with: GLOCKWORK_WRITE=1 cargo test --test system matrix::"
    );
}
