//! Works out what a split of the cluster into groups means: which links have to be cut, and which members are left
//! without a majority of the lock servers.

use std::collections::BTreeMap;

use glockwork_runs::{Member, Target};

#[derive(Clone, Debug)]
pub(crate) struct Split {
    /// The links between different groups. Nodes have no links to each other.
    pub(crate) links: Vec<[Member; 2]>,
    /// The members whose group has no majority of the servers. Only these count as targets of the fault.
    pub(crate) minority: Vec<Member>,
}

impl Split {
    /// Divides the `members`. Those that no group names form one more group. `leader` is needed only if a group names
    /// a role.
    pub(crate) fn of(
        groups: &[Vec<Target>],
        members: &[Member],
        leader: Option<u64>,
    ) -> Result<Self, String> {
        let is_server = |member: &&Member| matches!(member, Member::Server(_));
        let leader = leader.map(Member::Server);
        let numbered = groups.iter().enumerate();
        let mut targets =
            Vec::from_iter(numbered.flat_map(|(at, group)| group.iter().map(move |it| (at, it))));
        // `a-follower` selects a server that is not named otherwise, so it comes last.
        targets.sort_by_key(|(_, target)| **target == Target::Follower);
        let mut group_of: BTreeMap<&Member, usize> = BTreeMap::new();
        for (group, target) in targets {
            let is_meant = |member: &&Member| match (target, member) {
                (Target::Leader, _) => leader.as_ref() == Some(member),
                (Target::Follower, Member::Server(_)) => {
                    leader.as_ref() != Some(member) && !group_of.contains_key(member)
                }
                (_, Member::Node(name)) => target.covers(&Target::Node(name.clone())),
                (_, Member::Server(number)) => target.covers(&Target::Server(*number)),
            };
            let most = if target.is_several() { usize::MAX } else { 1 };
            let meant = Vec::from_iter(members.iter().filter(is_meant).take(most));
            if meant.is_empty() {
                return Err(format!("no member is left for {target}"));
            }
            for member in meant {
                if *group_of.entry(member).or_insert(group) != group {
                    return Err(format!("{member} is in two groups"));
                }
            }
        }
        let servers = || members.iter().filter(is_server);
        let are_together = |one: &Member, other: &Member| group_of.get(one) == group_of.get(other);
        let mut links = Vec::new();
        for server in servers() {
            // A link between two servers is listed once.
            let others = members
                .iter()
                .filter(|&other| !is_server(&other) || other > server);
            let apart = others.filter(|other| !are_together(server, other));
            links.extend(apart.map(|other| [server.clone(), other.clone()]));
        }
        if links.is_empty() {
            return Err("all members are in one group".into());
        }
        let lacks_majority = |member: &&Member| {
            2 * servers()
                .filter(|server| are_together(member, server))
                .count()
                <= servers().count()
        };
        let minority = members.iter().filter(lacks_majority).cloned().collect();
        Ok(Self { links, minority })
    }
}
