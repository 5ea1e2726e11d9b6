//! `dlm locks`: lists the cluster's granted and waiting locks, and streams them as text or JSON.

use std::collections::BTreeMap;
use std::fmt::Write;

use clap::Args;
use dlm_admin::graph::time;
use dlm_admin::inspect::{self, Lock, Resource};
use dlm_admin::pattern::fits_object;
use dlm_locks::{Mode, Servers};

use crate::error::CommandError;
use crate::output::{Elements, Output};
use crate::{status, warning};

#[derive(Debug, Args)]
pub(crate) struct LocksArguments {
    /// Show only this lockspace.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    lockspace: Option<String>,

    /// Show only resources whose displayed names match: * matches any text, ? one character. A glock matches as
    /// "inode 0x102ab" or "2/102ab".
    #[arg(long, value_name = "PATTERN")]
    name: Option<String>,

    /// Show only waiting and converting locks.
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
            On a machine with dlm agent, it ends in the program's process id
  SESSION   the session's name and number
  RESOURCE  the lockspace and name, with unprintable or non-UTF-8 bytes as \\xNN.
            Notes follow: whether the lock is an orphan, whether the resource
            has a value block and whether it is valid, and the program if known

Example: list the waiting locks whose names start with job
  dlm locks --waiting --lockspace default --name 'job*'";

const HEADER: &str = "MODE     TIME           TOKEN    TASK  SESSION             RESOURCE\n";

pub(crate) async fn run(servers: &Servers, arguments: &LocksArguments) -> Result<(), CommandError> {
    let mut locks = inspect::locks(servers, arguments.lockspace.as_deref()).await?;
    let mut output = Output::open(None)?;
    let mut elements = Elements::begin();
    let (mut text, mut any) = (String::new(), false);
    let mut programs: Option<Programs> = None;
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
        if !arguments.select(&mut part) {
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
                if let Some(name) = known.and_then(|all| all.get(&(lock.session, lock.owner))) {
                    text.insert_str(text.len() - 1, &format!(", for {name}"));
                }
            }
        }
        any = true;
        output.text(&text)?;
        text.clear();
    }
    if arguments.json {
        elements.end(&mut text);
        text.push_str("]}\n");
    } else if !any {
        text.push_str(arguments.empty_message());
    }
    output.text(&text)?;
    output.flush()?;
    warning::incomplete(locks.coverage());
    Ok(())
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
    /// Applies the filters, and returns whether anything is left to show.
    fn select(&self, part: &mut Resource) -> bool {
        if self.waiting {
            part.locks.retain(|lock| lock.requested.is_some());
        }
        !part.locks.is_empty()
            && self
                .name
                .as_ref()
                .is_none_or(|name| fits_object(name, &part.object))
    }

    const fn empty_message(&self) -> &'static str {
        match (
            self.waiting,
            self.name.is_some() || self.lockspace.is_some(),
        ) {
            (false, false) => "There are no locks.\n",
            (false, true) => "There are no such locks.\n",
            (true, false) => "No lock waits.\n",
            (true, true) => "No such lock waits.\n",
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
            let selected = arguments(Some(pattern), false).select(&mut resource(name, held()));
            assert_eq!(selected, expected, "{pattern}");
        }
        assert!(!arguments(None, true).select(&mut resource(b"r", held())));
    }
}
