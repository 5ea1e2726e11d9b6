//! Decides from the lock servers' volume records which disk may be mounted on a directory. This file does no I/O.
//!
//! A snapshot or backup of a volume has the same UUID as the original, and mounting it would silently lose recent
//! changes. To detect an outdated copy, both the volume's record and its disk store a counter, the *generation*, which
//! mounts increase regularly. A disk whose generation is lower than the record's is rejected. For example:
//!
//! 1. The disk and the record both have generation 7, and the operator copies the disk.
//! 2. A mount writes generation 8 to the disk.
//! 3. The mount writes generation 8 to the record. From now on, the copy is rejected.
//!
//! Because the disk is updated first, the correct disk is never behind the record. That holds after a crash between
//! steps 2 and 3, and also if `force-single` reverts the record to an older state. Programs that do not know about
//! generations change neither counter.
//!
//! The records are stored in Raft because local files would become outdated while a host is switched off, and a host
//! needs a Raft leader in order to mount anyway.

use glockwork_proto::wire::VolumeRecord;

/// How much the generation increases when a disk replaces another. The step is large, because the replaced disk's
/// generation may be higher than the record's.
const REPLACEMENT_STEP: u64 = 1 << 32;

/// What a host wants to mount, and where.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Candidate {
    pub uuid: String,
    pub lockspace: String,
    pub device: String,
    pub directory: String,
    pub is_fenced: bool,
    /// The operator's permission to use a disk whose generation is lower than the record's. The permission expires when
    /// any host next increases the generation.
    pub claim: Option<u64>,
}

pub(super) fn on_directory<'r>(
    records: &'r [VolumeRecord],
    directory: &str,
) -> Option<&'r VolumeRecord> {
    records
        .iter()
        .find(|it| it.directories.iter().any(|own| own == directory))
}

pub(super) fn of_volume<'r>(
    records: &'r [VolumeRecord],
    id: (&str, &str),
) -> Option<&'r VolumeRecord> {
    records.iter().find(|it| (&*it.uuid, &*it.lockspace) == id)
}

pub(super) const fn claim_for(record: &VolumeRecord) -> u64 {
    record.id.wrapping_add(record.generation)
}

impl Candidate {
    pub(super) fn id(&self) -> (&str, &str) {
        (&self.uuid, &self.lockspace)
    }

    /// Returns the volume's record, if it has one. Fails if the directory belongs to another volume.
    pub(super) fn record<'r>(
        &self,
        records: &'r [VolumeRecord],
    ) -> Result<Option<&'r VolumeRecord>, String> {
        let own = of_volume(records, self.id());
        match on_directory(records, &self.directory) {
            Some(other) if Some(other) != own => Err(self.refusal(&format!(
                "is not the volume that the cluster has on {} ({}, lockspace {})",
                self.directory, other.uuid, other.lockspace
            ))),
            _ => Ok(own),
        }
    }

    /// Returns the next generation for a disk whose generation is `on_disk`. The caller must read the disk after the
    /// record. Fails if the disk is an outdated copy.
    pub(super) fn next_generation(
        &self,
        record: &VolumeRecord,
        on_disk: u64,
    ) -> Result<u64, String> {
        if self.claim == Some(claim_for(record)) {
            Ok(on_disk
                .max(record.generation)
                .saturating_add(REPLACEMENT_STEP))
        } else if on_disk >= record.generation {
            Ok(on_disk.saturating_add(1))
        } else {
            Err(self.refusal("is an old copy of the volume"))
        }
    }

    /// Returns the records that change if the directory is assigned to this volume. This volume's record comes first.
    pub(super) fn bound(&self, records: &[VolumeRecord], new_id: u64) -> Vec<VolumeRecord> {
        let mut own = of_volume(records, self.id()).cloned().unwrap_or_else(|| {
            let mut new = VolumeRecord::default();
            (new.id, new.uuid, new.lockspace) = (new_id, self.uuid.clone(), self.lockspace.clone());
            new
        });
        own.fenced |= self.is_fenced;
        if own.directories.contains(&self.directory) {
            return vec![own];
        }
        own.directories.push(self.directory.clone());
        let mut former = on_directory(records, &self.directory).cloned();
        if let Some(former) = &mut former {
            former.directories.retain(|it| *it != self.directory);
        }
        [own].into_iter().chain(former).collect()
    }

    fn refusal(&self, why: &str) -> String {
        let Self {
            device, directory, ..
        } = self;
        format!(
            "{device} {why}; attach the right disk, and name it in fs-node add if it is new. To make all hosts use \
             this one instead, run fs-node add --replace '{device}' '{directory}'"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks every sequence of six steps on the correct disk, a copy of that disk, and the record.
    #[test]
    fn no_crash_locks_the_right_disk_out_and_no_raise_leaves_a_copy_in() {
        for steps in 0..6_u32.pow(6) {
            let (mut record, mut candidate) = (VolumeRecord::default(), Candidate::default());
            let (mut right, mut copy, mut earlier) = (0, 0, 0);
            for step in (0..6).map(|at| steps / 6_u32.pow(at) % 6) {
                if step == 0 {
                    (right, copy, candidate.claim) = (copy, right, Some(claim_for(&record)));
                }
                let next = candidate.next_generation(&record, right).unwrap();
                match step {
                    // A disk replacement, or a complete increase of the generation.
                    0 | 1 => {
                        (earlier, right, record.generation) = (record.generation, next, next);
                        candidate.claim = None;
                        assert!(candidate.next_generation(&record, copy).is_err(), "{steps}");
                    }
                    // A crash between the two writes.
                    2 => right = next,
                    3 => copy = right,
                    // `force-single` on a server that has missed the last increase.
                    4 if record.generation - earlier < REPLACEMENT_STEP => {
                        record.generation = earlier
                    }
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn a_claim_lapses_once_any_host_has_mounted() {
        let mut record = VolumeRecord {
            generation: 7,
            ..VolumeRecord::default()
        };
        let candidate = Candidate {
            claim: Some(claim_for(&record)),
            ..Candidate::default()
        };
        assert!(candidate.next_generation(&record, 3).is_ok());
        record.generation = 8;
        assert!(
            candidate
                .next_generation(&record, 3)
                .unwrap_err()
                .contains("--replace")
        );
    }
}
