//! Criterion benchmarks that time this crate's workloads on the lock table, sessions, glocks and other state machines.

#![allow(
    missing_docs,
    reason = "criterion's macro makes a public function without a doc comment"
)]

use criterion::{Criterion, criterion_group, criterion_main};
use glockwork_machines::ALL;

fn all(criterion: &mut Criterion) {
    for work in ALL {
        let mut iteration = (work.begin)();
        criterion.bench_function(work.name, |bencher| bencher.iter(&mut iteration));
    }
}

criterion_group!(benches, all);
criterion_main!(benches);
