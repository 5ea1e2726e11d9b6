//! Renders the wide tables of `fs-node demo --counters`: a row for each locking policy, and a column for each
//! statistic.

use std::fmt::Write;

use glockwork_common::table::Table;
use glockwork_workload::experiment::Figures;

/// Two lines of heading over each column.
const HEADINGS: [&str; 15] = [
    "<\npolicy",
    ">\nops",
    ">\nops/s",
    ">p50\nus",
    ">p99\nus",
    ">max\nus",
    ">\nretries",
    ">try\nfailed",
    ">lock\ncycles",
    ">most\nin op",
    ">\nbounced",
    ">fall-\nbacks",
    ">msgs\nper op",
    ">node %\nmin/max",
    ">data\nerrors",
];

pub(crate) const LEGEND: &str = "\
p50, p99, max  how long an operation took since the previous one, in microseconds
retries        how often an operation was retried from the position that it had reached
try failed     trylocks that failed, on locks that were out of order
lock cycles    how often a task dropped its locks and took them again in order; most in op: in one operation
bounced        operations that copied through private memory, with no lock held
fallbacks      operations that reached their policy's retry limit, and gave up direct I/O
msgs per op    lock requests and callbacks, for each operation
node %         the smallest and the largest share of the operations that one node did
";

/// Renders the table of `records`, in lines of at most 120 columns for counts of up to six digits.
pub(crate) fn render(title: &str, records: &[Figures]) -> String {
    let mut table = Table::new(&HEADINGS);
    records.iter().for_each(|record| table.row(cells(record)));
    let mut text = format!("{title}\n{table}");
    for record in records.iter().filter(|record| record.deadlocked) {
        writeln!(text, "{}: ended by a deadlock", record.policy).expect("writing to a string");
    }
    text
}

fn cells(record: &Figures) -> [String; 15] {
    let [least, most] = record.node_share_min_max;
    [
        record.policy.to_string(),
        record.ops.to_string(),
        format!("{:.0}", record.ops_per_s),
        record.p50_us.to_string(),
        record.p99_us.to_string(),
        record.max_us.to_string(),
        record.retries.to_string(),
        record.trylock_failed.to_string(),
        record.lock_cycles_total.to_string(),
        record.lock_cycles_max.to_string(),
        record.bounced.to_string(),
        record.fallbacks.to_string(),
        format!("{:.1}", record.lock_messages_per_op),
        format!("{:.0}/{:.0}", least * 100.0, most * 100.0),
        record.data_errors.to_string(),
    ]
}
