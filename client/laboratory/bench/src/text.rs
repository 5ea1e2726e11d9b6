//! The benchmark's result as text. A *scenario* is one benchmark, a *pair* is a lock and its unlock, and the *echo* is
//! a bare gRPC service that serves as the baseline.

use std::fmt;

use glockwork_common::table::{Table, or_dash};

use crate::report::{Document, Row};
use crate::scenario::Scenario;

/// The legend below the table.
const LEGEND: [(Scenario, &str); 3] = [
    (
        Scenario::Seq,
        "one client, which waits for the lock and for the unlock: two round trips",
    ),
    (
        Scenario::Conc,
        "all clients; like programs, they send the unlock with the next lock and do not wait for it",
    ),
    (
        Scenario::Waited,
        "all clients, which wait for the lock and for the unlock: two round trips",
    ),
];

impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let servers = match self.servers_started {
            Some(1) => "one server started by the benchmark".to_owned(),
            Some(count) => format!("{count} servers started by the benchmark"),
            None => "existing servers".to_owned(),
        };
        writeln!(
            f,
            "{} clients, {servers}, {} CPUs",
            self.clients, self.processors
        )?;
        if !self.scenarios.is_empty() {
            write!(f, "\n{}", self.table())?;
            self.write_legend(f)?;
        }
        if !self.memory.is_empty() {
            let mut table = Table::new(&["<MEMORY", ">MiB FOR 100,000 HELD LOCKS"]);
            for one in &self.memory {
                table.row([one.service.to_string(), format!("{:.1}", one.mib)]);
            }
            writeln!(
                f,
                "\n{table}\nthe sum over all servers; for Java, only the live heap"
            )?;
        }
        if !self.failover.is_empty() {
            let mut table = Table::new(&["<FAILOVER", ">LONGEST WAIT ms"]);
            for one in &self.failover {
                table.row([one.service.to_string(), format!("{:.0}", one.longest_ms)]);
            }
            let meaning = "the longest time that a client gets no lock after the leader is killed";
            writeln!(f, "\n{table}\n{meaning}")?;
        }
        Ok(())
    }
}

impl Document {
    fn table(&self) -> Table {
        let mut table = Table::new(&[
            "<SCENARIO",
            "<SERVICE",
            ">MIN/S",
            ">MEDIAN/S",
            ">MAX/S",
            ">OF ECHO",
            ">P50 us",
            ">P99 us",
            ">CPU s/10,000",
            ">SERVER CPU",
            ">UNFAIRNESS",
        ]);
        for row in &self.scenarios {
            let [least, median, most] = row.per_second.map(|rate| format!("{rate:.0}"));
            let cpu = row.cpu_client + row.cpu_servers.unwrap_or_default();
            table.row([
                row.scenario.name(),
                row.service.to_string(),
                least,
                median,
                most,
                or_dash(row.of_echo.map(|share| format!("{share:.2}"))),
                or_dash(row.p50_us),
                or_dash(row.p99_us),
                format!("{cpu:.3}"),
                or_dash(row.cpu_servers.map(|seconds| format!("{seconds:.3}"))),
                or_dash(row.unfairness.map(|ratio| format!("{ratio:.2}"))),
            ]);
        }
        table
    }

    /// Tabulates the latency of one operation in echo round trips.
    fn round_trips(&self) -> Table {
        let mut table = Table::new(&["<SEQ", ">gRPC ROUND TRIPS PER OPERATION"]);
        for row in self.rows_of(Scenario::Seq) {
            if let Some(taken) = row.round_trips {
                table.row([row.service.to_string(), format!("{taken:.2}")]);
            }
        }
        table
    }

    fn rows_of(&self, scenario: Scenario) -> impl Iterator<Item = &Row> {
        let rows = self.scenarios.iter();
        rows.filter(move |row| row.scenario == scenario)
    }

    fn write_legend(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f)?;
        for (scenario, meaning) in LEGEND {
            if self.rows_of(scenario).next().is_some() {
                writeln!(f, "{}: {meaning}", scenario.name())?;
            }
        }
        if self.scenarios.iter().any(|row| row.of_echo.is_some()) {
            let echo = "the gRPC echo with as many clients, at two round trips per pair";
            writeln!(f, "of echo: the rate divided by the rate of {echo}")?;
        }
        if self
            .rows_of(Scenario::Seq)
            .any(|row| row.round_trips.is_some())
        {
            write!(f, "\n{}", self.round_trips())?;
        }
        let (one, all) = (Scenario::Cached, Scenario::Threads);
        if let (Some(one), Some(all)) = (self.rows_of(one).next(), self.rows_of(all).next()) {
            // If the host has no spare CPUs, only the second ratio shows contention between the threads.
            let (threads, speedup) = (self.threads, all.per_second[1] / one.per_second[1]);
            let cpu_ratio = all.cpu_client / one.cpu_client;
            writeln!(
                f,
                "\nthreads: {threads} reach {speedup:.2} times the rate of one, \
                 at {cpu_ratio:.2} times the CPU time per pair"
            )?;
        }
        Ok(())
    }
}
