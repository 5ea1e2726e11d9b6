//! The directory tree that the agent maintains for lvmlockd (LVM's lock daemon), in place of the kernel's
//! `/sys/kernel/config/dlm`.
//!
//! | file | what lvmlockd learns from it |
//! |---|---|
//! | `cluster_name` | whether there is a lock manager, and whether its cluster is the one that the volume group names |
//! | `comms/1/` | the local node's id |
//! | `spaces/NAME/` | which lockspaces lvmlockd can adopt |
//! | `spaces/NAME/nodes/` | whether another host uses the volume group that is to be removed |

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use dlm_admin::inspect;
use dlm_locks::Servers;
use glockwork_net::log::warn;
use tokio::sync::watch;
use tokio::time::timeout;

/// How often the agent asks the servers which sessions have the lockspaces open.
const REFRESH: Duration = Duration::from_secs(1);

/// Each host sees itself as node 1. While no server responds, node 0 represents any other hosts.
const THIS_NODE: &str = "1";
const UNKNOWN_NODE: &str = "0";

/// The session's id, and those of this host's lockspaces that belong to lvmlockd.
type Joined = (u64, BTreeSet<String>);

pub(crate) struct Configfs {
    spaces: PathBuf,
    joined: watch::Sender<Joined>,
}

/// Makes `directory` have exactly these subdirectories. `directory` itself stays, because it may be bind-mounted.
fn set_subdirectories(directory: &Path, names: &BTreeSet<String>) -> io::Result<()> {
    for name in names {
        fs::create_dir_all(directory.join(name))?;
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if !entry
            .file_name()
            .to_str()
            .is_some_and(|name| names.contains(name))
        {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// Makes a file contain one line. Leaves a correct file alone, so that the agent can restart on a full filesystem.
fn update_file(path: &Path, line: &str) -> io::Result<()> {
    let text = format!("{line}\n");
    if fs::read(path).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(());
    }
    fs::write(path, text)
}

impl Configfs {
    pub(crate) fn new(root: &Path, cluster_name: &str, servers: Servers) -> io::Result<Self> {
        let cluster = root.join("dlm/cluster");
        let spaces = cluster.join("spaces");
        let node = cluster.join("comms").join(THIS_NODE);
        fs::create_dir_all(&spaces)?;
        fs::create_dir_all(&node)?;
        update_file(&cluster.join("cluster_name"), cluster_name)?;
        update_file(&node.join("local"), "1")?;
        update_file(&node.join("nodeid"), THIS_NODE)?;
        let (joined, changes) = watch::channel(Joined::default());
        tokio::spawn(list_nodes(spaces.clone(), servers, changes));
        Ok(Self { spaces, joined })
    }

    pub(crate) fn update<'a>(
        &self,
        session: u64,
        lockspaces: impl Iterator<Item = &'a str>,
    ) -> io::Result<()> {
        let lvms = lockspaces.filter(|name| name.starts_with("lvm_") && !name.contains('/'));
        let names = BTreeSet::from_iter(lvms.map(str::to_owned));
        for name in &names {
            let nodes = self.spaces.join(name).join("nodes");
            if !nodes.exists() {
                set_subdirectories(&nodes, &[THIS_NODE, UNKNOWN_NODE].map(String::from).into())?;
            }
        }
        set_subdirectories(&self.spaces, &names)?;
        self.joined.send_replace((session, names));
        Ok(())
    }
}

async fn list_nodes(spaces: PathBuf, servers: Servers, mut joined: watch::Receiver<Joined>) {
    let mut has_warned = false;
    while joined
        .wait_for(|(_, names)| !names.is_empty())
        .await
        .is_ok()
    {
        let listed = inspect::lockspaces(&servers).await;
        if let Err(error) = &listed
            && !has_warned
        {
            warn(&format!(
                "cannot list the hosts that use each lockspace, so vgremove will fail: {error}"
            ));
        }
        has_warned = listed.is_err();
        let listed = listed.unwrap_or_default();
        let (session, names) = joined.borrow().clone();
        for name in names {
            let mut nodes = BTreeSet::from([THIS_NODE.to_owned()]);
            match listed.iter().find(|lockspace| lockspace.name == name) {
                Some(lockspace) => {
                    let others = lockspace.sessions.iter().filter(|it| it.session != session);
                    nodes.extend(others.map(|other| (other.session + 1).to_string()));
                }
                None => _ = nodes.insert(UNKNOWN_NODE.to_owned()),
            }
            if let Err(error) = set_subdirectories(&spaces.join(&name).join("nodes"), &nodes) {
                warn(&format!(
                    "cannot list the hosts that use the lockspace {name} in {}: {error}",
                    spaces.display()
                ));
            }
        }
        let _ = timeout(REFRESH, joined.changed()).await;
    }
}
