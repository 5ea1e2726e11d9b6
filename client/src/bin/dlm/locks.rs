//! `dlm locks`: lists the cluster's granted and waiting locks, and streams them as text or JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use clap::Args;
use dlm_admin::graph::part::LeftOut;
use dlm_admin::graph::{Edge, GraphSnapshot, time};
use dlm_admin::inspect::{self, Lock, Resource};
use dlm_admin::pattern::inode_number;
use dlm_locks::{Mode, Servers};

use crate::error::CommandError;
use crate::files::Selection;
use crate::output::{Elements, Output};
use crate::{status, waits, warning};

#[derive(Debug, Args)]
pub(crate) struct LocksArguments {
    /// Show only this lockspace.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    lockspace: Option<String>,

    /// Show only resources whose displayed names match: * matches any text, ? one character. A glock matches as
    /// "inode 0x102ab" or "2/102ab". A file matches by its path, or by its inode number from `ls -i`.
    #[arg(long, value_name = "PATTERN")]
    name: Option<String>,

    /// Show only waiting and converting locks, and the tasks that wait within a node.
    #[arg(long)]
    waiting: bool,

    /// Print one JSON document, {"locks": [...]}, with one lock per line. dlm streams it, so it is incomplete if the
    /// server fails midway.
    #[arg(long)]
    json: bool,
}

pub(crate) const HELP: &str = "\
Columns:
  MODE      EX is granted, PR>EX is granted and converting, >EX is waiting
  TIME      how long the lock has been in that state
  TOKEN     the fencing token of the last grant
  TASK      the task's number in its session, or 0 for no particular task.
            On a host with dlm agent, the number ends in the program's process id
  SESSION   the session's name and number
  RESOURCE  the lockspace and name, with unprintable or non-UTF-8 bytes as \\xNN.
            Notes follow: whether the lock is an orphan, whether the resource
            has a value block and whether it is valid, and the program if known

Example: list the waiting locks whose names start with job
  dlm locks --waiting --lockspace default --name 'job*'";

/// If more locks than this are waiting, the listing omits the lock graph, which would cost far more than the listing
/// itself.
const GRAPH_WAITS_MAX: u64 = 256;

const HEADER: &str = "MODE     TIME           TOKEN    TASK  SESSION             RESOURCE\n";

pub(crate) async fn run(servers: &Servers, arguments: &LocksArguments) -> Result<(), CommandError> {
    let selection = Selection::find(servers, arguments.name.as_deref()).await?;
    let graph = arguments.graph(servers, &selection).await;
    let (tasks, mut programs) = (tasks_of(&graph), None::<Programs>);
    let mut locks = inspect::locks(servers, arguments.lockspace.as_deref()).await?;
    let mut output = Output::open(None)?;
    let mut elements = Elements::begin();
    let (mut text, mut any, mut is_known) = (String::new(), false, false);
    if arguments.json {
        text.push_str("{\"locks\": [");
    }
    loop {
        if locks.is_between_pages() {
            output.flush()?;
        }
        let Some(mut part) = locks.next_part().await? else {
            break;
        };
        is_known = is_known || selection.has(&part.object);
        if !arguments.select(&selection, &mut part) {
            continue;
        }
        if arguments.json {
            for lock in part.listed() {
                elements.push(&lock, &mut text);
            }
        } else {
            if !any {
                text.push_str(HEADER);
            }
            for lock in &part.locks {
                if programs.is_none() && lock.owner != 0 {
                    programs = Some(all_programs(servers).await);
                }
                write_line(&part, lock, &mut text).expect("writing to a string");
                let known = programs.as_ref().filter(|_| !lock.orphan);
                let name = known.and_then(|all| all.get(&(lock.session, lock.owner)));
                if let Some(name) = name.or_else(|| tasks.get(&(lock.session, lock.lock))) {
                    text.insert_str(text.len() - 1, &format!(", for {name}"));
                }
            }
        }
        any = true;
        output.text(&text)?;
        text.clear();
    }
    if !is_known {
        selection.warn_if_unknown();
    }
    let on_nodes = waits_on_nodes(&graph, &selection);
    if arguments.json {
        elements.end(&mut text);
        if !on_nodes.is_empty() {
            text.push_str("], \"waits_within_nodes\": [");
            elements = Elements::begin();
            on_nodes.iter().for_each(|it| elements.push(it, &mut text));
            elements.end(&mut text);
        }
        text.push_str("]}\n");
    } else if !on_nodes.is_empty() {
        text.push_str("Waits within nodes:\n");
        text.extend(on_nodes.iter().map(|edge| format!("  {edge}\n")));
    } else if !any {
        text.push_str(arguments.empty_message());
    }
    output.text(&text)?;
    output.flush()?;
    warning::incomplete(locks.coverage());
    Ok(())
}

/// Names the tasks behind each lock, by its session and number.
fn tasks_of(graph: &GraphSnapshot) -> BTreeMap<(u64, u64), String> {
    let locks = graph.resources.iter().flat_map(|it| &it.locks);
    let named = locks.map(|lock| {
        let named = lock
            .holders
            .iter()
            .filter(|it| !it.task.reported.is_empty());
        let names =
            Vec::from_iter(named.map(|it| dlm_core::visible(&it.task.to_string()).into_owned()));
        ((lock.session, lock.lock), names.join(", "))
    });
    named.filter(|(_, names)| !names.is_empty()).collect()
}

/// Lists the waits of tasks within a node, for which no lock is waiting at a server.
fn waits_on_nodes<'a>(graph: &'a GraphSnapshot, selection: &Selection) -> Vec<&'a Edge> {
    let mut queued = BTreeSet::new();
    for resource in &graph.resources {
        let locks = resource.locks.iter().filter(|it| it.requested.is_some());
        queued.extend(locks.map(|it| (&resource.object, it.session)));
    }
    let edges = graph.edges.iter().filter(|it| {
        it.waiter.session == it.holder.session
            && selection.has(&it.object)
            && !queued.contains(&(&it.object, it.waiter.session))
    });
    edges.collect()
}

/// Program names by session and owner.
type Programs = BTreeMap<(u64, u64), String>;

async fn all_programs(servers: &Servers) -> Programs {
    let status = inspect::status(servers).await;
    let sessions = status.map(|status| status.sessions).unwrap_or_default();
    let locking = sessions.iter().filter(|one| one.locks + one.waiting > 0);
    let programs = status::programs(servers, locking.map(|one| one.session).collect()).await;
    let named = programs.into_iter().map(|one| {
        let name = dlm_core::visible(&one.name).into_owned();
        ((one.session, one.owner), name)
    });
    named.collect()
}

impl LocksArguments {
    /// Fetches the lock graph, which names the tasks that use the locks, if the user asks for waiters or for a file's
    /// locks.
    async fn graph(&self, servers: &Servers, selection: &Selection) -> GraphSnapshot {
        let is_file =
            !selection.files.is_empty() || self.name.as_deref().and_then(inode_number).is_some();
        if !self.waiting && (self.json || !is_file)
            || !is_file
                && inspect::status(servers)
                    .await
                    .is_ok_and(|it| it.waiting > GRAPH_WAITS_MAX)
        {
            return GraphSnapshot::default();
        }
        let pattern = selection.pattern_for_servers().filter(|_| is_file);
        let (mut graph, left_out) = waits::graph(servers, self.lockspace.clone(), pattern).await;
        // If the queues are truncated, a wait at a server could be mistaken for a wait within a node.
        graph
            .edges
            .retain(|it| left_out <= LeftOut::Idle || it.is_unopposed());
        graph
    }

    /// Applies the filters, and returns whether anything is left to show.
    fn select(&self, selection: &Selection, part: &mut Resource) -> bool {
        if self.waiting {
            part.locks.retain(|lock| lock.requested.is_some());
        }
        !part.locks.is_empty() && selection.has(&part.object)
    }

    const fn empty_message(&self) -> &'static str {
        match (
            self.waiting,
            self.name.is_some() || self.lockspace.is_some(),
        ) {
            (false, false) => "There are no locks.\n",
            (false, true) => "There are no such locks.\n",
            (true, false) => "No locks are waiting.\n",
            (true, true) => "No matching locks are waiting.\n",
        }
    }
}

fn write_line(resource: &Resource, lock: &Lock, to: &mut String) -> std::fmt::Result {
    let name = |mode: Option<Mode>| mode.map_or("", Mode::name);
    let mode = match lock.requested {
        None => name(lock.granted).to_owned(),
        Some(requested) => format!("{:>2}>{requested}", name(lock.granted)),
    };
    let (age, token, owner) = (time(lock.age_us), lock.token, lock.owner);
    let session = format!("{} ({})", lock.session_name, lock.session);
    let object = &resource.object;
    write!(
        to,
        "{mode:5} {age:>7} {token:>15} {owner:>7}  {session:18}  {object}"
    )?;
    if lock.orphan {
        to.push_str(", orphan");
    }
    match (&resource.value, resource.value_valid) {
        (None, true) => {}
        (Some(_), true) => to.push_str(", value"),
        (_, false) => to.push_str(", value not valid"),
    }
    to.push('\n');
    Ok(())
}

#[cfg(test)]
mod tests {
    use dlm_admin::graph::Object;
    use dlm_admin::inspect::Queue;
    use dlm_locks::{RequestFlags, ResourceName, StatusFlags};

    use super::*;

    fn lock(modes: (Option<Mode>, Option<Mode>)) -> Lock {
        Lock {
            session: 3,
            session_name: "node1".into(),
            lock: 1,
            owner: 7,
            queue: Queue::Granted,
            granted: modes.0,
            requested: modes.1,
            flags: RequestFlags::empty(),
            status_flags: StatusFlags::empty(),
            token: 42,
            told: None,
            age_us: 1_249_000,
            orphan: false,
        }
    }

    fn resource(name: &[u8], locks: Vec<Lock>) -> Resource {
        let name = ResourceName::new(name).unwrap();
        Resource {
            object: Object {
                lockspace: "volume".into(),
                name,
            },
            value: None,
            value_valid: true,
            locks,
            server: 1,
            epoch: 1,
        }
    }

    #[test]
    fn each_lock_has_a_line_that_is_aligned_with_the_header() {
        let glock = b"       2           102ab";
        let mut lines = HEADER.to_owned();
        let modes = [
            (Some(Mode::Ex), None),
            (Some(Mode::Pr), Some(Mode::Ex)),
            (None, Some(Mode::Cw)),
        ];
        let mut resource = resource(glock, modes.map(lock).into());
        for lock in &resource.locks {
            write_line(&resource, lock, &mut lines).unwrap();
        }
        resource.value = Some(vec![0; 32]);
        resource.locks[0].orphan = true;
        write_line(&resource, &resource.locks[0], &mut lines).unwrap();
        resource.value_valid = false;
        write_line(&resource, &resource.locks[1], &mut lines).unwrap();
        let expected = "\
MODE     TIME           TOKEN    TASK  SESSION             RESOURCE
EX      1.2 s              42       7  node1 (3)           volume inode 0x102ab
PR>EX   1.2 s              42       7  node1 (3)           volume inode 0x102ab
  >CW   1.2 s              42       7  node1 (3)           volume inode 0x102ab
EX      1.2 s              42       7  node1 (3)           volume inode 0x102ab, orphan, value
PR>EX   1.2 s              42       7  node1 (3)           volume inode 0x102ab, value not valid
";
        assert_eq!(lines, expected);
    }

    #[test]
    fn filters_select_by_name_and_by_waiting() {
        let arguments = |name: Option<&str>, waiting| LocksArguments {
            lockspace: None,
            name: name.map(str::to_owned),
            waiting,
            json: false,
        };
        let held = || vec![lock((Some(Mode::Ex), None))];
        let glock = b"       2           102ab";
        for (pattern, name, expected) in [
            ("night*", &b"nightly"[..], true),
            ("night", b"nightly", false),
            ("a\\x0a", b"a\n", true),
            ("inode *", glock, true),
            ("2/102ab", glock, true),
            ("       2*", glock, true),
        ] {
            let selection = Selection {
                pattern: Some(pattern.into()),
                ..Selection::default()
            };
            let selected =
                arguments(Some(pattern), false).select(&selection, &mut resource(name, held()));
            assert_eq!(selected, expected, "{pattern}");
        }
        assert!(!arguments(None, true).select(&Selection::default(), &mut resource(b"r", held())));
    }
}
