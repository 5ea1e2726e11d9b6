//! Runs PostgreSQL on a mount whose node is repeatedly declared dead. PostgreSQL may crash and recover, but it must
//! keep every commit that it has acknowledged.
//!
//! Its buffers are configured to be small, so its backends write pages that another process syncs much later.
//! `GLOCKWORK_LONG=1` disconnects the node 20 times, and stops its daemon 10 times.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::Duration;

use glockwork_testing::effort::is_long;
use glockwork_testing::needs::has;
use glockwork_testing::wait::until;
use rustix::process::{Pid, Signal, kill_process};

use super::rejoins::{Fault, Victim, stage};
use crate::stage::{Stage, appender, run, succeeds};

const LEASE_MS: u32 = 8_000;
/// The rows in `commits` make its further files exist, which a node that is cut off could not create.
const TABLES: &str = "
    create table accounts with (fillfactor = 50) as
        select id, 0 as commits, repeat('x', 500) as filler from generate_series(0, 1999) id;
    create unique index on accounts (id);
    create table commits (id int primary key, account int);
    insert into commits select -n, -1 from generate_series(1, 1000) n";
/// Reads more pages than fit into the buffers, and so writes the dirty ones back. A sequential scan would spare them.
const EVICT: &str = "select sum((select commits from accounts where id = n * 7 % 2000)) from generate_series(1, 1200) n";
const WRONG_ACCOUNTS: &str = "select count(*) from accounts
    left join (select account, count(*) from commits group by 1) c on account = id where commits <> coalesce(count, 0)";

struct Database<'a> {
    stage: &'a Stage,
    programs: PathBuf,
    server: Option<Child>,
    starts: usize,
    attempts: u32,
    acknowledged: BTreeSet<u32>,
}

impl Database<'_> {
    fn command(&self, program: &str) -> Command {
        let mut command = self.stage.command("setpriv");
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]);
        command.arg(self.programs.join(program));
        command.env("PGDATA", self.stage.path("one/data"));
        command.env("PGHOST", self.stage.path("socket"));
        command
    }

    fn psql(&self, arguments: &[&str]) -> Command {
        let mut psql = self.command("psql");
        psql.args(["-XqAt", "-vON_ERROR_STOP=1"]).args(arguments);
        psql
    }

    fn stop(&mut self, signal: Signal) {
        if let Some(mut server) = self.server.take() {
            kill_process(Pid::from_child(&server), signal).unwrap();
            server.wait().unwrap();
        }
    }

    /// Makes a checkpoint. If that fails, restarts the server as a monitor would.
    fn checkpoint(&mut self) {
        if succeeds(&mut self.psql(&["-c", "checkpoint"])) {
            return;
        }
        self.stop(Signal::QUIT);
        let mut server = self.command("postgres");
        server.args([
            "--listen_addresses=",
            "--shared_buffers=512kB",
            "--autovacuum=off",
        ]);
        server.args(["--bgwriter_lru_maxpages=0", "-k"]);
        server.arg(self.stage.path("socket"));
        server.stderr(appender(&self.stage.path("postgres.log")));
        self.server = Some(server.spawn().unwrap());
        self.starts += 1;
        until("PostgreSQL has recovered", || {
            sleep(Duration::from_millis(200));
            succeeds(&mut self.psql(&["-c", "checkpoint"]))
        });
    }

    /// Starts a client that makes `count` commits, or stops at its first error.
    fn start_client(&mut self, count: u32) -> Child {
        let commit = |id: u32| {
            let account = id * 37 % 2000;
            format!(
                "with changed as (update accounts set commits = commits + 1 where id = {account})
                insert into commits values ({id}, {account}) returning id;\n"
            )
        };
        let script = String::from_iter((self.attempts..self.attempts + count).map(commit));
        self.attempts += count;
        fs::write(self.stage.path("commits.sql"), script).unwrap();
        let mut client = self.psql(&["-f", "commits.sql"]);
        client.stdout(appender(&self.stage.path("acknowledged")));
        client.spawn().unwrap()
    }

    fn check(&mut self) {
        let ids = |text: String| BTreeSet::from_iter(text.lines().map(|id| id.parse().unwrap()));
        self.acknowledged = ids(fs::read_to_string(self.stage.path("acknowledged")).unwrap());
        let found = ids(run(
            &mut self.psql(&["-c", "select id from commits where id >= 0"])
        ));
        let lost = Vec::from_iter(self.acknowledged.difference(&found));
        assert!(lost.is_empty(), "these commits are lost: {lost:?}");
        assert_eq!(run(&mut self.psql(&["-c", WRONG_ACCOUNTS])), "0\n");
    }
}

fn find_programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    let mut directories = versions.flatten().map(|one| one.path().join("bin"));
    let found = directories.find(|directory| directory.join("postgres").exists());
    has("postgresql", found.as_ref().ok_or("it is not installed")).then_some(found)?
}

#[test]
fn postgresql_keeps_every_commit_through_rejoins() {
    let Some((programs, stage)) = find_programs().zip(stage(LEASE_MS)) else {
        return;
    };
    let (mut victim, other) = (Victim::new(&stage), stage.mount("other", &[]));
    stage.sh(&stage.path(""), "install -d -o postgres socket one/data");
    let mut database = Database {
        stage: &stage,
        programs,
        server: None,
        starts: 0,
        attempts: 0,
        acknowledged: BTreeSet::new(),
    };
    run(database
        .command("initdb")
        .args(["--data-checksums", "--wal-segsize=1", "--no-locale"]));
    database.checkpoint();
    run(&mut database.psql(&["-c", TABLES]));
    for round in 0..if is_long() { 30 } else { 3 } {
        // A node that is cut off can use only the files that it has already.
        run(&mut database.psql(&["-c", EVICT]));
        assert!(database.start_client(100).wait().unwrap().success());
        let mut evict = database.psql(&["-c", EVICT]);
        let mut client = None;
        match round % 3 {
            // The server writes pages after the node's first save, and is idle while the mount fails.
            0 => victim.inject_fault(Fault::Cut, || {
                sleep(Duration::from_millis(LEASE_MS.into()) * 11 / 20);
                client = Some(evict.spawn().unwrap());
            }),
            1 => victim.inject_fault(Fault::Cut, || client = Some(database.start_client(20_000))),
            _ => {
                run(&mut evict);
                victim.inject_fault(Fault::StoppedDaemon, || {});
            }
        }
        victim.await_comeback();
        if let Some(mut client) = client {
            client.wait().unwrap();
        }
        database.checkpoint();
        database.check();
        let (commits, starts) = (database.acknowledged.len(), database.starts);
        println!("round {round}: all {commits} commits are there, after {starts} starts");
    }
    database.stop(Signal::INT);
    run(&mut database.command("pg_checksums"));
    stage.finish([victim.mount, other]);
}
