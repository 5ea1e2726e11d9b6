//! A node's part in attestation ([`dlm_admin::attestation`]).
//!
//! The cluster normally fences a dead session before it releases the session's locks, because the session might still
//! be writing. A fence is unnecessary if somebody can *attest* that the session has stopped writing. A node attests in
//! two cases:
//!
//! - Each node keeps a record of its session in a file on its host. After a restart, the next node on that host reads
//!   the record, and attests for the old session.
//! - A node that stops while it cannot reach a lock server writes a clean-shutdown record to the volume
//!   (`store/shutdown_record.rs`). The nodes on other hosts read that record, and attest for the stopped node.

use std::sync::Arc;
use std::time::Duration;

use dlm_admin::attestation::{self, Record, Writer};
use dlm_locks::internal::Attest;
use dlm_locks::{Client, ConnectOptions, Guard};
use glockwork_volume::KeptOpen;
use tokio::runtime::Runtime;
use tokio::task::{AbortHandle, spawn_blocking};
use tokio::time::sleep;

use super::{Cancel, Fence, NodeConfig};
use crate::store::{UnconfirmedWrites, reservations, shutdown_record};
use crate::volume::Volume;

/// How often the node reads the other nodes' clean-shutdown records. A node writes its record while a third of its
/// lease is left, so the other nodes read the record before the cluster begins to fence that node.
const READ_EVERY: Duration = Duration::from_secs(1);

/// The delay between reading a node's clean-shutdown record and attesting for that node. The node usually closes its
/// session itself in this time, which is cheaper for the cluster.
const GOODBYE_WAIT: Duration = Duration::from_millis(250);

pub(super) struct Attestation {
    options: ConnectOptions,
    volume: Arc<Volume>,
    record: Option<Record>,
    reader: AbortHandle,
    /// A lock that shows `dlm_admin` that this node has attested for a predecessor, which then needs no manual fence.
    _mark: Option<Guard>,
}

impl Attestation {
    /// Attests for ended sessions, and records this session, which must not have opened a lockspace yet. If the node's
    /// start is cancelled, this only stops waiting. The caller notices the cancel the next time that it waits.
    pub(super) fn begin(
        config: &NodeConfig,
        fence: Fence,
        volume: &Arc<Volume>,
        client: &Client,
        runtime: &Runtime,
        cancel: &Cancel,
    ) -> Self {
        let options = ConnectOptions {
            servers: config.servers.clone(),
            name: config.name.clone(),
        };
        let mut reader = Reader {
            volume: Arc::clone(volume),
            options: options.clone(),
            known: Vec::new(),
        };
        let others = async {
            tokio::join!(
                attestation::for_former(&options),
                reader.attest(Duration::ZERO)
            )
            .0
        };
        let former = runtime.block_on(cancel.or(others)).unwrap_or_default();
        for session in &former {
            tracing::info!(
                session = session.0,
                "attested that a former session of this host has stopped writing, so it needs no fence"
            );
        }
        let has_reservations = || reservations::is_set(&config.volume).unwrap_or(false);
        let record = match keep_record(client, &config.name, volume.device().unconfirmed.as_ref()) {
            Ok(record) => Some(record),
            Err(why) if config.fenced || fence.is_required(volume, has_reservations()) => {
                tracing::warn!("{why}");
                None
            }
            Err(why) => {
                tracing::info!("{why}");
                None
            }
        };
        let lockspace = config.lockspace_of(volume.superblock());
        let marking = (!former.is_empty()).then(|| attestation::mark(client, &lockspace));
        Self {
            _mark: marking.and_then(|marking| runtime.block_on(cancel.or(marking)).ok()?),
            options,
            volume: Arc::clone(volume),
            record,
            reader: runtime.spawn(reader.run()).abort_handle(),
        }
    }
}

fn keep_record(
    client: &Client,
    name: &str,
    unconfirmed: Option<&UnconfirmedWrites>,
) -> Result<Record, String> {
    let Some(unconfirmed) = unconfirmed else {
        let record = Record::keep(client, name, Writer::Process)?;
        // Without a count of unconfirmed writes, a free lock on the record is the only proof that the node's writes
        // have ended.
        match record.with_file(KeptOpen::new).transpose() {
            Ok(kept) => std::mem::forget(kept),
            Err(error) => {
                record.remove();
                return Err(format!(
                    "cannot map the session's record ({error}), so the node will need a fence if it crashes; keep the \
                     record on a local disk"
                ));
            }
        }
        return Ok(record);
    };
    let (record, counter) = Record::keep_counted(client, name)?;
    if let Err(error) = counter.and_then(|file| unconfirmed.keep_in(&file)) {
        tracing::warn!(
            %error,
            "cannot track unconfirmed writes, so the node will need a fence if it is killed; let it write to /dev/shm"
        );
    }
    Ok(record)
}

/// Ends the session of a node that has stopped writing, and tries for up to `patience` to inform the cluster. If that
/// fails, the record stays for the host's next node.
pub(super) fn end(
    own: Option<&Attestation>,
    client: &Client,
    runtime: &Runtime,
    patience: Duration,
) {
    let Some(own) = own else {
        return runtime.block_on(client.clone().close());
    };
    own.reader.abort();
    if own.volume.device().has_unconfirmed_writes() {
        if client.lease().is_err() {
            tracing::warn!(
                "a failed write may still reach the disk, so the session needs its fence or a reboot of this host"
            );
        }
        // A session that is still alive has successfully retried its failed writes, and has released its locks.
        return runtime.block_on(client.clone().close());
    }
    own.record.iter().for_each(Record::end);
    if runtime.block_on(attestation::leave(client.clone(), &own.options, patience)) {
        own.record.iter().for_each(Record::remove);
    }
}

/// Reads the clean-shutdown records on the volume, and reports them to the cluster.
struct Reader {
    volume: Arc<Volume>,
    options: ConnectOptions,
    known: Vec<Attest>,
}

impl Reader {
    async fn run(mut self) {
        loop {
            sleep(READ_EVERY).await;
            self.attest(GOODBYE_WAIT).await;
        }
    }

    /// Reads all clean-shutdown records. If some are new, waits for `wait`, and then attests for their sessions.
    async fn attest(&mut self, wait: Duration) {
        let volume = Arc::clone(&self.volume);
        let Ok(Ok(all)) = spawn_blocking(move || shutdown_record::read(volume.device())).await
        else {
            return;
        };
        let new = Vec::from_iter(all.iter().copied().filter(|one| !self.known.contains(one)));
        if !new.is_empty() {
            sleep(wait).await;
            if attestation::for_ended(&self.options, &new).await {
                self.known = all;
            }
        }
    }
}
