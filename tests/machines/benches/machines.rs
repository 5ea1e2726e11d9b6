//! Measures the running time of the pure state machines.

#![allow(
    missing_docs,
    reason = "criterion's macro makes a public function without any"
)]

use criterion::{Criterion, criterion_group, criterion_main};
use glockwork_machines::ALL;

fn all(criterion: &mut Criterion) {
    for work in ALL {
        let mut turn = (work.begin)();
        criterion.bench_function(work.name, |bencher| bencher.iter(&mut turn));
    }
}

criterion_group!(benches, all);
criterion_main!(benches);
