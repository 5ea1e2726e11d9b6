//! Injects one fault of a `dlm workload` scenario into a member of the cluster (a lock server or a filesystem node). It
//! uses either the member's built-in fault injection or the user's `--control` command. A `Verb` names the fault or its
//! repair, such as kill or heal.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::time::Duration;

use dlm_admin::fault_injection::{self, Fault, FaultOptions, Member};
use dlm_admin::nodes::{NodeHandle, StoreFailure, StoreFault};
use dlm_core::ServerId;
use dlm_locks::Servers;
use glockwork_proto::Name;
use glockwork_runs::{Direction, Member as Who, Verb};
use tokio::process::Command;
use tokio::time::timeout;

use crate::error::WorkloadError;

/// The control command's timeout: enough to stop and start a container.
pub(crate) const CONTROL_MAX: Duration = Duration::from_secs(60);

/// The `--control` command, split into words. It acts on real processes and networks.
#[derive(Clone, Debug)]
pub(crate) struct Control(Vec<String>);

impl Control {
    pub(crate) fn parse(text: &str) -> Result<Self, WorkloadError> {
        match shlex::split(text) {
            Some(words) if !words.is_empty() => Ok(Self(words)),
            _ => Err(WorkloadError::Usage(format!(
                "--control: `{text}` is not a command"
            ))),
        }
    }

    /// Prepares the command for one member. Refuses a name that a script would pass to `ssh` or `docker` as an option.
    pub(crate) fn command(&self, verb: &str, member: &str) -> Result<Command, String> {
        if member.starts_with('-') {
            return Err(format!(
                "the control command could take the name {member} for an option; rename the node"
            ));
        }
        let mut command = Command::new(&self.0[0]);
        command.args(&self.0[1..]).args([verb, member]);
        command.kill_on_drop(true);
        Ok(command)
    }

    /// Runs the command for one member.
    async fn run(&self, verb: &str, who: &Who) -> Result<(), String> {
        let name = match who {
            Who::Node(name) => name.clone(),
            Who::Server(number) => format!("server{number}"),
        };
        let mut command = self.command(verb, &name)?;
        command.stdin(Stdio::null());
        let output = match timeout(CONTROL_MAX, command.output()).await {
            Ok(Ok(output)) => output,
            Ok(Err(error)) => return Err(format!("{} cannot be run: {error}", self.0[0])),
            Err(_) => {
                let (words, most) = (self.0.join(" "), CONTROL_MAX.as_secs());
                return Err(format!("{words} {verb} {name} takes longer than {most} s"));
            }
        };
        if output.status.success() {
            return Ok(());
        }
        let said = String::from_utf8_lossy(&output.stderr);
        let last = said.lines().last().unwrap_or("no error output");
        Err(format!("{} {verb} {name}: {last}", self.0.join(" ")))
    }
}

#[derive(Debug)]
pub(crate) struct Injector {
    pub(crate) control: Option<Control>,
    /// The endpoint of each server, by its ID.
    pub(crate) servers: BTreeMap<u64, Servers>,
    /// The members whose network links the servers were asked to partition or slow down.
    pub(crate) gated: BTreeSet<Who>,
}

impl Injector {
    /// Fails if the verb needs a control command and there is none.
    pub(crate) fn check(&self, verb: Verb) -> Result<(), String> {
        let of_processes = matches!(
            verb,
            Verb::Kill | Verb::Restart | Verb::RestartRolling | Verb::Pause | Verb::Resume
        );
        if of_processes && self.control.is_none() {
            return Err("this action needs a command that controls processes; give --control, such as --control deploy/cluster"
                .into());
        }
        Ok(())
    }

    /// Applies a verb to one member. A node needs its `handle`.
    pub(crate) async fn act(
        &mut self,
        verb: Verb,
        who: &Who,
        handle: Option<NodeHandle>,
    ) -> Result<(), String> {
        match (verb, &self.control) {
            (Verb::Cut(Direction::Both), Some(control)) => control.run("partition", who).await,
            (Verb::Cut(direction), _) => {
                self.gated.insert(who.clone());
                self.inject(self.links(who)?, direction, Fault::Cut).await
            }
            (
                Verb::Slow {
                    direction,
                    delay_us,
                },
                _,
            ) => {
                self.gated.insert(who.clone());
                self.inject(self.links(who)?, direction, Fault::Delay { us: delay_us })
                    .await
            }
            (Verb::Heal, Some(control)) => {
                control.run("heal", who).await?;
                // Also remove faults that were injected through the servers. This fails harmlessly if the servers do
                // not allow fault injection. Each server that is still partitioned costs a timeout, so make the request
                // only if necessary.
                if self.gated.remove(who) {
                    let _ = self.heal(self.links(who)?).await;
                }
                Ok(())
            }
            (Verb::Heal, None) => self.heal(self.links(who)?).await,
            (Verb::Kill, Some(control)) => control.run("kill", who).await,
            (Verb::Restart | Verb::RestartRolling, Some(control)) => {
                control.run("restart", who).await
            }
            (Verb::Pause, Some(control)) => control.run("pause", who).await,
            (Verb::Resume, Some(control)) => control.run("resume", who).await,
            (Verb::StallStore, _) => store(handle, StoreFault::Stall).await,
            (Verb::SlowStore { delay_us }, _) => {
                store(handle, StoreFault::Delay { us: delay_us }).await
            }
            (Verb::FailStore, _) => store(handle, StoreFault::Fail).await,
            (Verb::ReleaseStore, _) => store(handle, StoreFault::None).await,
            (
                Verb::Kill | Verb::Restart | Verb::RestartRolling | Verb::Pause | Verb::Resume,
                None,
            ) => self.check(verb),
        }
    }

    /// Partitions, slows or heals one network link. This is done by the servers, because a control command can only act
    /// on a whole member.
    pub(crate) async fn act_on_link(
        &self,
        verb: Verb,
        [one, other]: &[Who; 2],
    ) -> Result<(), String> {
        let link = vec![(member(one)?, member(other)?)];
        match verb {
            Verb::Cut(direction) => self.inject(link, direction, Fault::Cut).await,
            Verb::Slow {
                direction,
                delay_us: us,
            } => self.inject(link, direction, Fault::Delay { us }).await,
            Verb::Heal => self.heal(link).await,
            _ => Err("this action does not apply to a link".into()),
        }
    }

    /// Injects a fault on each link, at each server on that link.
    async fn inject(
        &self,
        links: Vec<(Member, Member)>,
        direction: Direction,
        fault: Fault,
    ) -> Result<(), String> {
        for (member, other) in links {
            let (from, to) = match direction {
                Direction::Both | Direction::From => (member, other),
                Direction::To => (other, member),
            };
            for at in self.ends(&from, &to) {
                let options = FaultOptions {
                    from: from.clone(),
                    to: to.clone(),
                    one_way: direction != Direction::Both,
                    fault,
                    lasts: None,
                };
                fault_injection::inject_here(at, options)
                    .await
                    .map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }

    async fn heal(&self, links: Vec<(Member, Member)>) -> Result<(), String> {
        let mut failed = None;
        for (from, to) in links {
            for at in self.ends(&from, &to) {
                let healed = fault_injection::heal_here(at, Some((from.clone(), to.clone()))).await;
                if let Err(error) = healed {
                    failed = Some(error.to_string());
                }
            }
        }
        failed.map_or(Ok(()), Err)
    }

    /// Returns the member's links as pairs of the member and its peer.
    fn links(&self, who: &Who) -> Result<Vec<(Member, Member)>, String> {
        let server = |number: u64| Member::Server(ServerId(number));
        let servers = self.servers.keys().copied();
        Ok(match who {
            Who::Node(_) => {
                let node = member(who)?;
                servers
                    .map(|number| (node.clone(), server(number)))
                    .collect()
            }
            Who::Server(own) => {
                let others = servers.filter(|number| number != own).map(server);
                let others = others.chain([Member::Sessions]);
                others.map(|other| (server(*own), other)).collect()
            }
        })
    }

    /// Returns the servers at the ends of a link. Each server is called directly, because other servers cannot forward
    /// a request to a partitioned server.
    fn ends(&self, from: &Member, to: &Member) -> impl Iterator<Item = &Servers> {
        let number = |member: &Member| match member {
            Member::Server(server) => Some(server.0),
            Member::Session(_) | Member::Sessions => None,
        };
        let ends = [number(from), number(to)];
        ends.into_iter()
            .flatten()
            .filter_map(|number| self.servers.get(&number))
    }
}

fn member(who: &Who) -> Result<Member, String> {
    match who {
        Who::Node(name) => Name::new(name.as_str())
            .map(Member::Session)
            .map_err(|error| error.to_string()),
        Who::Server(number) => Ok(Member::Server(ServerId(*number))),
    }
}

async fn store(handle: Option<NodeHandle>, fault: StoreFault) -> Result<(), String> {
    let handle = handle.ok_or("the target is not a node")?;
    let failure = StoreFailure {
        fault,
        for_us: None,
    };
    handle
        .fail_store(failure)
        .await
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_reaches_the_control_command_as_one_operand_or_not_at_all() {
        let control = Control::parse("control --quiet").unwrap();
        let command = control.command("kill", "a b;c").unwrap();
        assert_eq!(
            Vec::from_iter(command.as_std().get_args()),
            ["--quiet", "kill", "a b;c"]
        );
        assert!(control.command("kill", "--help").is_err());
    }
}
