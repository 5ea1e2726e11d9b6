//! Compares the lock table with a slow, simple model (`model/`) on random operations.
//!
//! Both must give the same outputs in the same order, and have every lock in the same queue position. The model has no
//! fencing tokens, so each token is checked against the earlier ones.
//!
//! To run a million operations, or to repeat one sequence:
//!
//! ```console
//! $ GLOCKWORK_LONG=1 cargo test -p dlm-core --test checks for_long
//! $ GLOCKWORK_SEED=7 cargo test -p dlm-core --test checks for_long
//! ```

mod model;
pub(crate) mod operations;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use dlm_core::{Limits, LockTable, Mode, Output, Refusal, Status, Tick, Token, invariants};
use glockwork_testing::effort::is_long;
use model::table::{Model, Name, places_of};
use operations::{Op, input, op, setup};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

/// The largest token of every mode so far, by resource. It outlives the resource.
#[derive(Default)]
pub(crate) struct History(BTreeMap<(Name, Mode), Token>);

impl History {
    /// Checks that a grant's token exceeds those of all earlier conflicting grants.
    pub(crate) fn check(&self, on: &Name, mode: Mode, token: Token) -> Result<(), TestCaseError> {
        for earlier in Mode::ALL {
            let smaller = self.0.get(&(on.clone(), earlier));
            let smaller = smaller.copied().unwrap_or_default();
            prop_assert!(
                earlier.compatible(mode) || smaller < token,
                "{mode} under {token:?} after {earlier} under {smaller:?}"
            );
        }
        Ok(())
    }

    pub(crate) fn record(&mut self, on: Name, mode: Mode, token: Token) {
        let largest = self.0.entry((on, mode)).or_default();
        *largest = token.max(*largest);
    }
}

fn without_token(mut output: Output) -> Output {
    if let Output::Done {
        token,
        value_sequence,
        ..
    } = &mut output
    {
        (*token, *value_sequence) = (Token(0), 0);
    }
    output
}

/// Runs the operations on the table and the model, and compares them. Counts the replies by status in `reached`.
fn compare(
    ops: &[Op],
    limits: Limits,
    reached: &mut BTreeMap<String, usize>,
) -> Result<(), TestCaseError> {
    let (mut table, mut model) = (LockTable::new(limits, 5), Model::new(limits));
    let mut history = History::default();
    let setup = setup();
    let all = setup.iter().chain(ops);
    for (number, op) in (1..).zip(all) {
        // Every 40 steps, the clock jumps so far that the table forgets which freed resources had invalid values.
        let now = Tick(number + number / 40 * 11_000_000);
        let (input, for_model) = input(op, number, &table);
        let mut out = Vec::new();
        table.step(now, input, &mut out);
        let expected = model.step(now, for_model);
        let is_answer = |output: &&Output| !matches!(output, Output::Queued { .. });
        let answers = out.iter().filter(is_answer).cloned();
        let got: Vec<Output> = answers.map(without_token).collect();
        prop_assert_eq!(got, expected, "step {}: {:?}", number, op);
        prop_assert_eq!(invariants::check(&table), Ok(()));
        let places = model.places();
        prop_assert_eq!(places_of(&table), places, "step {}: {:?}", number, op);
        for output in out {
            let Output::Done {
                session,
                lock,
                status,
                mode,
                token,
                ..
            } = output
            else {
                continue;
            };
            *reached.entry(format!("{status:?}")).or_default() += 1;
            prop_assert_eq!(mode.is_some(), token > Token(0), "a token goes with a mode");
            // A lock that was granted during its owner's removal is already gone.
            let resource = model.resource_of(session, lock);
            if let (Status::Granted, Some(mode), Some(resource)) = (status, mode, resource) {
                history.check(&resource, mode, token)?;
                history.record(resource, mode, token);
            }
        }
    }
    Ok(())
}

/// Limits so small that the tests reach all of them.
const SMALL: Limits = Limits {
    locks_per_session_max: 5,
    queue_length_max: 2,
    resources_max: 1,
};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn the_table_does_what_the_model_does(ops in vec(op(), 1..120)) {
        compare(&ops, Limits::DEFAULT, &mut BTreeMap::new())?;
    }

    #[test]
    fn the_table_matches_the_model_at_its_limits(ops in vec(op(), 1..120)) {
        compare(&ops, SMALL, &mut BTreeMap::new())?;
    }
}

/// The memory limit of a run: a hundred times what one sequence needs. A leak in the table or the model then fails the
/// test instead of exhausting the machine.
const MEMORY_BYTES_MAX: u64 = 1 << 30;

/// Returns this process's resident memory, if the system reports it.
fn memory_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib << 10)
}

/// Runs the seed's sequence of operations, a thousand on average. Returns their number.
fn run_seed(seed: u64, limits: Limits, reached: &RefCell<BTreeMap<String, usize>>) -> usize {
    let config = ProptestConfig {
        failure_persistence: None,
        max_shrink_iters: 4096,
        ..ProptestConfig::with_cases(1)
    };
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
    let count = RefCell::new(0);
    let run = TestRunner::new_with_rng(config, rng).run(&vec(op(), 1..2000), |ops| {
        *count.borrow_mut() = ops.len();
        compare(&ops, limits, &mut reached.borrow_mut())
    });
    run.unwrap_or_else(|failure| {
        panic!(
            "seed {seed}: {failure}\nagain: GLOCKWORK_SEED={seed} cargo test -p dlm-core --test checks \
             for_long"
        )
    });
    count.into_inner()
}

/// Runs a million operations with `GLOCKWORK_LONG=1`, and otherwise a few thousand.
#[test]
fn the_table_does_what_the_model_does_for_long() {
    let reached = RefCell::default();
    if let Ok(seed) = std::env::var("GLOCKWORK_SEED") {
        let seed = seed.parse().expect("GLOCKWORK_SEED is a number");
        run_seed(seed, Limits::DEFAULT, &reached);
        run_seed(seed, SMALL, &reached);
        return;
    }
    let operations_min = if is_long() { 1_000_000 } else { 3_000 };
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let first = since.map_or(0, |since| since.as_secs()) << 20;
    let mut done = 0;
    for seed in first.. {
        if done >= operations_min {
            break;
        }
        done += run_seed(seed, Limits::DEFAULT, &reached);
        let memory = memory_bytes().unwrap_or_default();
        assert!(
            memory <= MEMORY_BYTES_MAX,
            "seed {seed}: {memory} bytes of memory after {done} operations"
        );
    }
    println!(
        "{done} operations, from seed {first}, in {} MiB",
        memory_bytes().unwrap_or_default() >> 20
    );
}

/// The random operations must produce every status, or the comparison would not cover it.
#[test]
fn random_operations_reach_every_answer() {
    let reached = RefCell::default();
    for seed in 0..6 {
        run_seed(seed, Limits::DEFAULT, &reached);
        run_seed(seed, SMALL, &reached);
    }
    let mut expected: BTreeSet<String> = [
        Status::Granted,
        Status::TryFailed,
        Status::Deadlock,
        Status::Cancelled,
        Status::Unlocked,
        Status::NothingToCancel,
        Status::CancelDone,
        Status::Adopted,
    ]
    .map(|status| format!("{status:?}"))
    .into();
    // `NameLength` is missing because `ResourceName::new` refuses a long name before the table sees it.
    expected.extend(
        [
            Refusal::ValueLength,
            Refusal::Flags,
            Refusal::LockIdInUse,
            Refusal::NoSuchLock,
            Refusal::NoSuchOrphan,
            Refusal::OrphanMode,
            Refusal::NoSuchLockspace,
            Refusal::Busy,
            Refusal::AlreadyCancelled,
            Refusal::LocksPerSession,
            Refusal::QueueLength,
            Refusal::Resources,
            Refusal::NoSuchSession,
        ]
        .map(|refusal| format!("{:?}", Status::Refused(refusal))),
    );
    let reached: BTreeSet<String> = reached.into_inner().into_keys().collect();
    assert_eq!(reached, expected);
}
