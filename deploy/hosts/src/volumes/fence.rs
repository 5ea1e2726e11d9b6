//! Chooses how a volume's dead hosts are fenced, and writes that choice into a mount's options.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use dlm_admin::inspect::{Guard, Overview};

use super::disks::Storage;
use super::settings::{Fence, Settings};
use crate::member_list::Volume;

/// The mount's lease if the cluster can fence a dead host by itself. A host that is cut off for longer only pauses, as
/// long as no other host needs its locks.
const SHORT_LEASE_SECONDS: u32 = 5;
/// The lease with manual fencing, where a shorter lease would not speed up the recovery. Volumes from before version
/// 0.1.4 keep this lease with any fence, because their other hosts already have it.
const LEASE_SECONDS: u32 = 10;
/// The lease if nothing fences a dead host. A node begins no write in the last eighth of its lease. Without a fence,
/// only that margin keeps late writes from corrupting the volume, and a longer lease widens it.
const UNFENCED_LEASE_SECONDS: u32 = 20;

/// What the cluster has recorded about the fencing method of a volume's other hosts.
pub(super) struct Recorded {
    /// `None` if no other host has added the volume.
    pub(super) is_fenced: Option<bool>,
    /// Whether an operator has chosen `--fence lease` for the volume.
    pub(super) trusts_lease: bool,
}

/// Returns what protects a volume from its dead hosts.
pub(crate) const fn guard_of(volume: &Volume, servers_have_fence: bool) -> Guard {
    match volume {
        Volume {
            has_reservations: true,
            ..
        } => Guard::Reservations,
        _ if servers_have_fence => Guard::FenceCommand,
        Volume {
            is_fenced: true, ..
        } => Guard::Operator,
        _ => Guard::Lease,
    }
}

pub(super) fn none_found(device: &Path, why: &str) -> anyhow::Error {
    anyhow!(
        "{}: the disk cannot fence a dead host, because {why}; add --fence manual (a dead host's files stay locked \
         until it has rebooted or you confirm that it is off) or --fence lease (a host that was only paused can \
         corrupt the volume)",
        device.display()
    )
}

/// Sets the volume's fencing method. It is the method that the volume's running mounts use, or else the `recorded`
/// method, or else the disk's reservations, or else the `wanted` method, or else the servers' fence.
pub(super) fn choose(
    volume: &mut Volume,
    wanted: Option<Fence>,
    (storage, device): (&dyn Storage, &Path),
    (overview, recorded): (&Overview, Recorded),
) -> Result<()> {
    let mut protections = overview.protection.iter();
    let running = protections.find(|one| one.lockspace == volume.lockspace);
    let running = running.map(|one| one.is_fenced);
    // The other mounts may lack a fence although nobody has chosen that: it was the default up to version 0.1.4, and a
    // volume can lose its reservations. This host must not inherit that risk silently.
    let may_be_unfenced =
        volume.has_reservations || recorded.trusts_lease || wanted == Some(Fence::Lease);
    ensure!(
        running != Some(false) || may_be_unfenced || overview.has_fence_command,
        "{}: the volume's other mounts are not fenced, so a delayed write can corrupt it; either unmount it on all \
         hosts and run this again, or accept that risk with --fence lease",
        device.display()
    );
    let agreed = running.or_else(|| recorded.is_fenced.filter(|&it| it || may_be_unfenced));
    if agreed.is_none() && !volume.has_reservations {
        match storage.try_reservations(device)? {
            Ok(()) => volume.has_reservations = true,
            Err(why) => ensure!(
                wanted.is_some() || overview.has_fence_command,
                none_found(device, &why)
            ),
        }
    }
    // `--fence` is only the fallback for a disk without reservations.
    let wanted = wanted.filter(|_| !volume.has_reservations);
    let wanted = wanted.map(|fence| fence == Fence::Manual);
    // With `--fenced`, the volume waits for a dead host to be fenced even if the servers no longer have a fence
    // command.
    volume.is_fenced = agreed.or(wanted).unwrap_or(!volume.has_reservations);
    ensure!(
        wanted.is_none_or(|wanted| wanted == volume.is_fenced),
        "{}: the volume's other hosts use a different fence ({}); omit --fence, or first run fs-node remove on all of \
         them",
        device.display(),
        guard_of(volume, overview.has_fence_command).words()[0]
    );
    Ok(())
}

/// Returns the method that the volume's mount options have to choose. Reservations need no option, so that the mounts
/// become fenced if the volume loses its reservations.
pub(super) const fn option_of(volume: &Volume) -> Option<Fence> {
    match (volume.is_fenced, volume.has_reservations) {
        (true, _) => Some(Fence::Manual),
        (false, true) => None,
        (false, false) => Some(Fence::Lease),
    }
}

/// Writes the fencing method and its lease into the mount options, and returns lines for the report. A lease that the
/// operator has set is preserved.
pub(super) fn apply(
    settings: &mut Settings,
    volume: &Volume,
    overview: &Overview,
    allows_short_lease: bool,
) -> Result<String> {
    let guard = guard_of(volume, overview.has_fence_command);
    let fenced_seconds = if allows_short_lease {
        SHORT_LEASE_SECONDS
    } else {
        LEASE_SECONDS
    };
    let seconds = match guard {
        Guard::Lease => UNFENCED_LEASE_SECONDS,
        Guard::Operator => LEASE_SECONDS,
        _ => fenced_seconds,
    };
    let [fenced, manual, unfenced] = [fenced_seconds, LEASE_SECONDS, UNFENCED_LEASE_SECONDS]
        .map(|seconds| format!("--lease {seconds}"));
    settings.replace_options(
        &["--fenced", "--fence lease", &fenced, &manual, &unfenced],
        "",
    )?;
    // Put our options first, so that the operator's options override them.
    let option = match option_of(volume) {
        Some(Fence::Manual) => " --fenced",
        Some(Fence::Lease) => " --fence lease",
        None => "",
    };
    let rest = settings.get("OPTIONS");
    let (start, rest) = rest
        .strip_prefix("--rejoin")
        .map_or(("", rest), |rest| ("--rejoin ", rest.trim()));
    let options = format!("{start}--lease {seconds}{option} {rest}");
    settings.set("OPTIONS", options.trim())?;

    let [by, not_against] = guard.words();
    let mut report =
        format!("fence      {by}, with a lease of {seconds} s\nrisk       {not_against}\n");
    if guard == Guard::Operator {
        report += "stall      until you confirm a dead host's fence, calls on its files wait\n";
    }
    Ok(report)
}
