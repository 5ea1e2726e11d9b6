//! Determines which cluster a starting server belongs to.
//!
//! Normally the server reads its cluster's identity from disk. A server without storage founds (creates) a cluster or
//! joins one, by exchanging *introductions*, in which servers tell each other their identities.
//!
//! A host that was set up with `dlm cluster` must never create a second cluster by accident, so its CA file names its
//! cluster. A server with such a file founds no cluster and serves no other cluster, whatever its settings say.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dlm_core::ServerId;
use glockwork_net::TrustedCluster;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{debug, error, info, warn};

use super::channel::introduce;
use super::disk::{Backend, OpenedStorage};
use super::{in_memory, random};
use crate::backends::Backends;
use crate::config::Config;
use crate::error::ServeError;
use crate::founding::{Decision, Founder, FoundingError, Plan};
use crate::members::Members;
use crate::rpc::ServiceContext;
use crate::storage::note::{self, FORMER_CLUSTERS};
use crate::storage::{ClusterId, Founding, Identity, StorageError, retired};

/// The pause between rounds of introductions. An incoming introduction ends it early.
const ASK_AGAIN: Duration = Duration::from_millis(300);

/// Opens the server's storage. If there is none, founds or joins a cluster first.
pub(super) async fn open_storage(
    config: &Config,
    bound: SocketAddr,
    context: &ServiceContext,
) -> Result<OpenedStorage, ServeError> {
    let Some(dir) = &config.settings.data else {
        if trusted(config) != TrustedCluster::Any {
            error!(
                "this host already belongs to a cluster, and a server without --data would create a second cluster"
            );
            return Err(FoundingError::NobodyToJoin.into());
        }
        return Ok(in_memory::create_storage(config, bound)?);
    };
    if !Identity::is_kept_in(dir) {
        found_or_join(dir, config, context).await?;
    }
    retired::check(dir)?;
    let (storage, stored) = config.backends().open(dir)?;
    let of = stored.identity.server;
    if of != config.settings.server {
        return Err(ServeError::OtherServer {
            dir: dir.clone(),
            of,
            started_as: config.settings.server,
        });
    }
    check_cluster(dir, stored.identity.cluster, config)?;
    let storage = Backend {
        storage,
        name: dir.display().to_string(),
        promises: None,
    };
    Ok(OpenedStorage {
        storage,
        stored,
        wait_us: 0,
        keeps_fences: true,
    })
}

fn trusted(config: &Config) -> TrustedCluster {
    let tls = config.settings.tls.as_ref();
    tls.map_or(TrustedCluster::Any, |tls| {
        tls.credentials().current().cluster()
    })
}

/// Returns the id of the host's cluster, if that is known and is not `cluster`.
fn trusted_instead_of(cluster: ClusterId, config: &Config) -> Option<u128> {
    match trusted(config) {
        TrustedCluster::Only(ours) if ours != cluster.0 => Some(ours),
        _ => None,
    }
}

/// Refuses the storage of another cluster, unless `force-single` created that cluster from the host's cluster.
fn check_cluster(dir: &Path, stored: ClusterId, config: &Config) -> Result<(), StorageError> {
    let Some(ours) = trusted_instead_of(stored, config) else {
        return Ok(());
    };
    if note::read(dir, FORMER_CLUSTERS)?.contains(&format!("{ours:032x}")) {
        return Ok(());
    }
    Err(StorageError::Mixed {
        dir: dir.to_owned(),
        what: format!(
            "they belong to cluster {:032x}, and this host is in cluster {ours:032x}",
            stored.0
        ),
    })
}

/// Exchanges introductions until the server has created its storage.
async fn found_or_join(
    dir: &Path,
    config: &Config,
    context: &ServiceContext,
) -> Result<(), ServeError> {
    let has_cluster = trusted(config) != TrustedCluster::Any;
    let settings = &config.settings;
    if has_cluster && settings.peers.keys().all(|one| *one == settings.server) {
        error!(
            "only dlm cluster init may create this host's cluster; see \"All servers are lost\" in \
             docs/troubleshooting.md"
        );
        let dir = dir.to_owned();
        return Err(StorageError::NotCreated { dir }.into());
    }
    let backends = config.backends();
    let identity = backends.draw_identity(dir, settings.server, random::number())?;
    let plan = Plan {
        server: settings.server,
        peers: settings.peers.keys().copied().collect(),
        join: settings.join || has_cluster,
    };
    context.start_founding(Founder::new(plan, identity)?);
    let (mut logged, mut failures) = (None, BTreeMap::new());
    loop {
        if ask_all(config, context, &mut failures).await? {
            debug!("all peers replied");
        }
        let decision = context.decide(|decision| create(backends, dir, decision))?;
        match decision {
            Decision::Create(identity, _) => {
                let (server, cluster) = (identity.server.0, identity.cluster.0);
                info!("server {server} belongs to cluster {cluster:032x}");
                return Ok(());
            }
            Decision::Wait(waiting) if logged.as_ref() != Some(&waiting) => {
                info!("{waiting}");
                logged = Some(waiting);
            }
            Decision::Wait(_) => {}
        }
        // Retry as soon as a peer introduces itself, so that servers that start together need no pause.
        let _ = timeout(ASK_AGAIN, context.introduced()).await;
    }
}

fn create(
    backends: &dyn Backends,
    dir: &Path,
    decision: &Decision,
) -> Result<Option<(Identity, Members)>, ServeError> {
    let Decision::Create(identity, founding) = decision else {
        return Ok(None);
    };
    let members = match founding {
        Founding::Together(members) => members.clone(),
        Founding::First | Founding::Join => Members::default(),
    };
    backends.create(dir, *identity, founding.clone())?;
    Ok(Some((*identity, members)))
}

/// Introduces the server to all peers, and returns whether all replied. `failures` holds the last failure logged for
/// each peer, to avoid repeating it.
async fn ask_all(
    config: &Config,
    context: &ServiceContext,
    failures: &mut BTreeMap<ServerId, String>,
) -> Result<bool, FoundingError> {
    let Some(ours) = context.introduction() else {
        return Ok(false);
    };
    let mut asked = JoinSet::new();
    for (&server, endpoint) in &config.settings.peers {
        if server != config.settings.server {
            let (ours, channels) = (ours.clone(), context.channels.clone());
            let endpoint = endpoint.clone();
            asked.spawn(async move { (server, introduce(ours, &channels, &endpoint).await) });
        }
    }
    let mut all = true;
    while let Some(joined) = asked.join_next().await {
        let is_foreign = |cluster| trusted_instead_of(cluster, config).is_some();
        let joined = joined.map(|(server, reply)| match reply {
            Ok(theirs) if theirs.cluster.is_some_and(is_foreign) => (
                server,
                Err("it belongs to another cluster than this host".to_owned()),
            ),
            reply => (server, reply),
        });
        match joined {
            Ok((server, Ok(theirs))) => context.record_reply(server, theirs)?,
            Ok((server, Err(why))) => {
                all = false;
                if failures.get(&server) != Some(&why) {
                    warn!(server = server.0, endpoint = %config.settings.peers[&server], "no connection to server: {why}");
                    failures.insert(server, why);
                }
            }
            Err(_) => all = false,
        }
    }
    Ok(all)
}
