//! The command line of the model checker for the locking of direct I/O on a cluster filesystem. It explores every state
//! of one *world*, a named scenario of tasks and nodes, and prints a counterexample for each violated property.

use std::process::ExitCode;

use fs_core::direct_io::Policy;
use glock_core::glock::HoldRule;
use glockwork_model::catalogue::{self, CATALOGUE};
use glockwork_model::check::check;
use glockwork_model::properties::NO_DEADLOCK;
use glockwork_model::setup::{InjectedBug, Setup};
use glockwork_model::trace;
use glockwork_model::world::World;
use stateright::Model;

const USAGE: &str = "\
Explores every state of a few tasks on a few nodes, and prints a trace for each violated property.

Usage: glockwork-model [WORLD] [OPTIONS]

Options:
  --policy POLICY   the rules of direct I/O: see the list below (default: ordered)
  --beside POLICY   another policy for all nodes but the first
  --pairs           answer for every pair of policies whether the world can deadlock
  --nodes N         the number of nodes that run the tasks, 1 to 3 (default: 2)
  --hold-rule RULE  turns (the default), or gfs2 for nodes that behave like the kernel
  --unbounded       without the bounds on rounds that nofault and try-cycle have here
  --slow            a page may take longer to read than the minimum hold time
  --no-hold-time    without a minimum hold time
  --interrupts      a direct I/O may be interrupted while it waits
  --inject-bug WHAT inject a bug: pins-kept, pins-unheld, converts, transaction-waits, pages-kept
  --serve ADDRESS   serve a web page for browsing the states instead, such as at localhost:3000
  -h, --help        this text

Exit status: 0 if all properties hold, 1 if one is violated or there are too many states, 2 for a usage error.

Worlds (default: cross):
";

struct Options {
    world: &'static catalogue::Entry,
    policy: Policy,
    beside: Option<Policy>,
    pairs: bool,
    rule: HoldRule,
    nodes: u8,
    change: Vec<fn(&mut Setup)>,
    injected_bug: Option<InjectedBug>,
    serve: Option<String>,
}

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1).peekable();
    if matches!(arguments.peek().map(String::as_str), Some("-h" | "--help")) {
        print!("{USAGE}");
        for entry in &CATALOGUE {
            println!("  {:12}  {}", entry.name, entry.about);
        }
        println!("\nPolicies: {}", Policy::names());
        return ExitCode::SUCCESS;
    }
    match parse(arguments) {
        Ok(options) if options.pairs => pairs(&options),
        Ok(options) => run(&options),
        Err(wrong) => {
            eprintln!("glockwork-model: {wrong}; see --help");
            ExitCode::from(2)
        }
    }
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut options = Options {
        world: &CATALOGUE[0],
        policy: Policy::Ordered,
        beside: None,
        pairs: false,
        rule: HoldRule::Turns,
        nodes: 2,
        change: Vec::new(),
        injected_bug: None,
        serve: None,
    };
    while let Some(argument) = arguments.next() {
        let mut value = || {
            let value = arguments.next();
            value.ok_or_else(|| format!("{argument} needs a value"))
        };
        match argument.as_str() {
            "--policy" => {
                options.policy = value()?.parse().map_err(|error| format!("{error}"))?;
            }
            "--beside" => {
                options.beside = Some(value()?.parse().map_err(|error| format!("{error}"))?)
            }
            "--hold-rule" => options.rule = value()?.parse()?,
            "--pairs" => options.pairs = true,
            "--nodes" => {
                let nodes = value()?.parse().ok();
                let fits = nodes.filter(|nodes| (1..=3).contains(nodes));
                options.nodes = fits.ok_or("--nodes must be 1 to 3")?;
            }
            "--unbounded" => options.change.push(|setup| setup.rounds_max = None),
            "--slow" => options.change.push(|setup| setup.slow = true),
            "--no-hold-time" => options.change.push(|setup| setup.hold_time = false),
            "--interrupts" => options.change.push(|setup| setup.interrupts = true),
            "--inject-bug" | "--sabotage" => {
                options.injected_bug = Some(match value()?.as_str() {
                    "pins-kept" => InjectedBug::PinsKept,
                    "pins-unheld" => InjectedBug::PinsUnheld,
                    "converts" => InjectedBug::Converts,
                    "transaction-waits" => InjectedBug::TransactionWaits,
                    "pages-kept" => InjectedBug::PagesKept,
                    name => return Err(format!("unknown bug {name}")),
                });
            }
            "--serve" => options.serve = Some(value()?),
            name => {
                let found = catalogue::entry(name);
                options.world = found.ok_or_else(|| format!("unknown world {name}"))?;
            }
        }
    }
    Ok(options)
}

fn world(options: &Options, first: Policy, others: Policy) -> World {
    let mut setup = (options.world.make)(first, options.nodes).beside(others);
    for change in &options.change {
        change(&mut setup);
    }
    setup.injected_bug = options.injected_bug;
    setup.rule = options.rule;
    World::new(setup)
}

fn pairs(options: &Options) -> ExitCode {
    let line = |head: &str, cells: [&str; Policy::ALL.len()]| {
        println!(
            "{head:11}{}",
            cells.map(|cell| format!("{cell:>11}")).concat()
        )
    };
    println!(
        "{}: a row for each policy of the first node, a column for each of the others",
        options.world.name
    );
    line("", Policy::ALL.map(Policy::name));
    let mut all_end = true;
    for first in Policy::ALL {
        let cells = Policy::ALL.map(|others| match check(&world(options, first, others)) {
            Ok(found) if found.is_clean() => "ends",
            Ok(found) if found.broken(NO_DEADLOCK).is_some() => "deadlocks",
            Ok(found) if found.livelock.is_some() => "livelocks",
            Ok(_) => "is wrong",
            Err(_) => "too large",
        });
        all_end &= cells.iter().all(|&cell| cell == "ends");
        line(first.name(), cells);
    }
    ExitCode::from(u8::from(!all_end))
}

fn run(options: &Options) -> ExitCode {
    let world = world(
        options,
        options.policy,
        options.beside.unwrap_or(options.policy),
    );
    if let Some(address) = &options.serve {
        println!("http://{address} shows the states; stop it with Ctrl-C");
        world.checker().serve(address);
        return ExitCode::SUCCESS;
    }
    let findings = match check(&world) {
        Ok(findings) => findings,
        Err(too_many) => {
            eprintln!("glockwork-model: {too_many}");
            return ExitCode::FAILURE;
        }
    };
    let (name, policy, nodes) = (options.world.name, options.policy, options.nodes);
    let beside = options
        .beside
        .map(|other| format!(" beside {other}"))
        .unwrap_or_default();
    println!(
        "{name} under {policy}{beside} on {nodes} nodes: {} states",
        findings.states
    );
    for (broken, path) in &findings.broken {
        println!(
            "\nviolated property: {broken}\n\n{}",
            trace::trace(&world, path)
        );
    }
    if let Some(livelock) = &findings.livelock {
        println!(
            "\nan execution that never ends\n\n{}",
            trace::livelock(&world, livelock)
        );
    }
    if findings.is_clean() {
        println!("all properties hold, and every execution ends");
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
