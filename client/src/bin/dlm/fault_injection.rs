//! `dlm fault`: injects, lists and heals network faults on the links between *members* (lock servers and sessions), for
//! tests.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use dlm_admin::fault_injection::{
    self, ActiveFault, FAULT_DELAY_US_MAX, Fault, FaultOptions, Member, Missed,
};
use dlm_admin::inspect;
use dlm_locks::Servers;
use glockwork_common::duration;
use serde::Serialize;
use tokio::time::timeout;

use crate::error::CommandError;
use crate::output::{self, JsonFlag};
use crate::warning;

/// The timeout for fetching the list of sessions, which faults that were injected earlier may delay.
const SESSIONS_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct FaultArguments {
    #[command(subcommand)]
    action: Action,
}

pub(crate) const HELP: &str = "\
Members:
  2          a server, by its number
  node1      a session, by its name
  client     every session
  session:2  the session named 2

A link is the network path between two members. The server that dlm connects to
forwards the fault to all other servers. Each server applies the fault on its
own side of the link, and forgets its faults when it exits. A new fault replaces
an existing fault of the same kind on the same link. If a link has faults of
several kinds, the order of precedence is: drop, partition, stall, delay.

With --one-way, traffic in the other direction passes, and so do TCP's
acknowledgements of the data that is held back. New connections fail if a link
has a partition or a drop in either direction.

Servers accept faults only if they were started with --allow-faults.

Examples:
  dlm fault partition 2,3 --for 10s
  dlm fault heal";

#[derive(Debug, Subcommand)]
enum Action {
    /// Simulate a network partition: hold back a link's traffic until the link is healed, and block new connections.
    #[command(after_long_help = "Example:\n  dlm fault partition 2,3 --for 10s")]
    Partition(LinkArguments),
    /// Discard the traffic on a link. When the link is healed, connections that lost data are closed.
    #[command(after_long_help = "Example:\n  dlm fault drop node1,2 --one-way --for 5s")]
    Drop(LinkArguments),
    /// Delay the traffic on a link, without reordering it.
    #[command(after_long_help = "Example:\n  dlm fault delay client,1 50ms")]
    Delay(DelayArguments),
    /// Hold back traffic but accept connections, as if the process at the other end were stopped.
    #[command(after_long_help = "Example:\n  dlm fault stall 1,2 --for 3s")]
    Stall(LinkArguments),
    /// List the active faults of the server that dlm connects to.
    #[command(after_long_help = "Example:\n  dlm fault list --json")]
    List(JsonFlag),
    /// Remove all faults, or those between two members.
    #[command(after_long_help = "Example:\n  dlm fault heal 2,3")]
    Heal(HealArguments),
}

#[derive(Debug, Args)]
struct LinkArguments {
    /// The two ends of the link. At least one must be a server.
    #[arg(value_name = "A,B", value_parser = link)]
    link: Link,

    #[command(flatten)]
    options: OptionArguments,
}

#[derive(Debug, Args)]
struct DelayArguments {
    /// The two ends of the link. At least one must be a server.
    #[arg(value_name = "A,B", value_parser = link)]
    link: Link,

    /// The delay (50ms, 2s), at most 1m.
    #[arg(value_name = "TIME", value_parser = delay)]
    delay: Duration,

    #[command(flatten)]
    options: OptionArguments,
}

#[derive(Debug, Args)]
struct OptionArguments {
    /// Affect only the traffic from A to B.
    #[arg(long)]
    one_way: bool,

    /// Heal the fault after this time (500ms, 10s, 2m), measured by each server's clock.
    #[arg(long = "for", value_name = "TIME", value_parser = duration::parse)]
    lasts: Option<Duration>,

    /// Print one JSON document.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct HealArguments {
    /// Heal only the link between these two members, in both directions.
    #[arg(value_name = "A,B", value_parser = link)]
    link: Option<Link>,

    /// Print one JSON document.
    #[arg(long)]
    json: bool,
}

/// The argument `A,B`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Link {
    from: Member,
    to: Member,
}

fn link(text: &str) -> Result<Link, String> {
    let ends: Vec<&str> = text.split(',').collect();
    let [from, to] = ends[..] else {
        return Err("give two members: 1,2".into());
    };
    let member = |text: &str| -> Result<Member, String> {
        text.parse()
            .map_err(|error: fault_injection::WireError| error.to_string())
    };
    let link = Link {
        from: member(from)?,
        to: member(to)?,
    };
    if link.from == link.to {
        return Err("give two different members".into());
    }
    let is_server = |member: &Member| matches!(member, Member::Server(_));
    if !is_server(&link.from) && !is_server(&link.to) {
        return Err("sessions do not talk to each other; one of the two must be a server".into());
    }
    Ok(link)
}

fn delay(text: &str) -> Result<Duration, String> {
    duration::parse_at_most(text, FAULT_DELAY_US_MAX)
}

/// The output of `--json`.
#[derive(Serialize)]
struct Outcome {
    /// The servers that did not apply the change.
    missed: Vec<Missed>,
}

pub(crate) async fn run(servers: &Servers, arguments: &FaultArguments) -> Result<(), CommandError> {
    let inject = async |link: &Link, fault: Fault, options: &OptionArguments| {
        let injection = FaultOptions {
            from: link.from.clone(),
            to: link.to.clone(),
            one_way: options.one_way,
            fault,
            lasts: options.lasts,
        };
        let unknown = unknown_session(servers, link).await;
        let missed = fault_injection::inject(servers, injection).await?;
        if let Some(name) = unknown {
            warning::say(format_args!(
                "no session is named {name}, so this has no effect until one joins; dlm sessions lists the names, and a server is identified by its number"
            ));
        }
        let arrow = if options.one_way { "->" } else { "<->" };
        let (from, to, kind) = (&link.from, &link.to, describe(fault));
        let lasts = options.lasts.map(|lasts| format!("for {lasts:?}"));
        let lasts = lasts.unwrap_or_else(|| "until healed".into());
        let message = format!("{from} {arrow} {to}: {kind}, {lasts}.\n");
        report_result(options.json, message, missed)
    };
    match &arguments.action {
        Action::Partition(LinkArguments { link, options }) => {
            inject(link, Fault::Cut, options).await
        }
        Action::Drop(LinkArguments { link, options }) => inject(link, Fault::Drop, options).await,
        Action::Stall(LinkArguments { link, options }) => inject(link, Fault::Stall, options).await,
        Action::Delay(arguments) => {
            // The cast is safe: the parser allows at most a minute.
            let us = arguments.delay.as_micros() as u64;
            inject(&arguments.link, Fault::Delay { us }, &arguments.options).await
        }
        Action::List(JsonFlag { json }) => {
            let faults = fault_injection::list(servers).await?;
            let document = BTreeMap::from([("faults", &faults)]);
            output::report(*json, &document, || text(&faults))
        }
        Action::Heal(HealArguments { link, json }) => {
            let pair = link.clone().map(|link| (link.from, link.to));
            let missed = fault_injection::heal(servers, pair).await?;
            let message = match link {
                None => "All faults are healed.\n".into(),
                Some(Link { from, to }) => format!("{from} <-> {to}: healed.\n"),
            };
            report_result(*json, message, missed)
        }
    }
}

/// Returns the session name that the link contains, if the cluster is known to have no session of that name.
async fn unknown_session<'a>(servers: &Servers, link: &'a Link) -> Option<&'a str> {
    let ((Member::Session(name), _) | (_, Member::Session(name))) = (&link.from, &link.to) else {
        return None;
    };
    let cluster = timeout(SESSIONS_WAIT_MAX, inspect::cluster(servers)).await;
    let (sessions, name) = (cluster.ok()?.ok()?.sessions, name.as_str());
    sessions.iter().all(|one| one.name != name).then_some(name)
}

/// Prints the result. Fails if a server did not apply the change, because the fault may then be partly active.
fn report_result(json: bool, message: String, missed: Vec<Missed>) -> Result<(), CommandError> {
    let names = missed
        .iter()
        .map(|missed| format!("{} ({})", missed.server, missed.why));
    let names: Vec<String> = names.collect();
    output::report(json, &Outcome { missed }, || message)?;
    if names.is_empty() {
        return Ok(());
    }
    let servers = names.join(", ");
    Err(CommandError::FaultMissed { servers })
}

fn describe(fault: Fault) -> String {
    match fault {
        Fault::Cut => "partitioned".into(),
        Fault::Drop => "all traffic is dropped".into(),
        Fault::Stall => "stalled".into(),
        Fault::Delay { us } => format!("delayed by {:?}", Duration::from_micros(us)),
    }
}

fn text(faults: &[ActiveFault]) -> String {
    if faults.is_empty() {
        return "There are no faults.\n".into();
    }
    let mut lines = format!(
        "{:12} {:12} {:6} {:>9} {:>12}\n",
        "FROM", "TO", "FAULT", "DELAY", "LEFT"
    );
    let time = |us: Option<u64>| us.map(|us| format!("{:?}", Duration::from_micros(us)));
    for each in faults {
        let (from, to, fault) = (&each.from, &each.to, each.fault);
        let later = time(each.delay_us).unwrap_or_else(|| "-".into());
        let left = time(each.left_us).unwrap_or_else(|| "until healed".into());
        // Writing to a string does not fail.
        let _ = writeln!(lines, "{from:12} {to:12} {fault:6} {later:>9} {left:>12}");
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_needs_two_members_including_a_server() {
        let two = link("1,node1").unwrap();
        assert_eq!(
            (two.from.to_string(), two.to.to_string()),
            ("1".into(), "node1".into())
        );
        for wrong in ["", "1", "1,", "1,2,3", "1,1", "a,b", "client,a", "0,1"] {
            assert!(link(wrong).is_err(), "{wrong}");
        }
        assert!(delay("1m").is_ok() && delay("61s").is_err() && delay("5").is_err());
    }

    #[test]
    fn the_fault_list_has_a_line_for_each_faulty_direction() {
        let faults = [
            ActiveFault {
                from: "1".into(),
                to: "2".into(),
                fault: "delay",
                delay_us: Some(50_000),
                left_us: Some(1_500_000),
            },
            ActiveFault {
                from: "node1".into(),
                to: "1".into(),
                fault: "cut",
                delay_us: None,
                left_us: None,
            },
        ];
        let expected = "\
FROM         TO           FAULT      DELAY         LEFT
1            2            delay       50ms         1.5s
node1        1            cut            - until healed
";
        assert_eq!(text(&faults), expected);
        assert_eq!(text(&[]), "There are no faults.\n");
    }
}
