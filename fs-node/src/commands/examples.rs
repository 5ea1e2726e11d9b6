//! The examples at the end of each command's `--help`.

pub(super) const NODE: &str = "\
Examples:
  fs-node demo                            # show the deadlock, and how to avoid it
  fs-node mkfs volume.img 1g              # create a volume
  fs-node mount --alone volume.img /mnt   # mount it without a lock server";

pub(super) const DEMO: &str = "\
Examples:
  fs-node demo
  fs-node demo --delay-ms 0   # on a fast link, today's gfs2 does not livelock
  fs-node demo --nodes 4 --policy block,ordered --seconds 10 --counters";

pub(super) const MKFS: &str = "\
Examples:
  fs-node mkfs -j 4 volume.img 1g            # a 1 GiB image for four nodes
  fs-node mkfs -p lock_nolock local.img 1g   # an image for one machine";

pub(super) const INSPECT: &str = "\
Examples:
  fs-node inspect volume.img   # format, usage and dirty journals
  fs-node inspect volume.img inode /a/b";

pub(super) const REPLAY: &str = "\
Examples:
  fs-node replay --dry-run volume.img
  fs-node replay volume.img";

pub(super) const QUOTACHECK: &str = "\
Examples:
  fs-node quotacheck --dry-run volume.img
  fs-node quotacheck volume.img";

pub(super) const RESERVATIONS: &str = "\
Examples:
  fs-node reservations --on /dev/mapper/shared
  fs-node reservations /dev/mapper/shared   # which machines may write";

pub(super) const GROW: &str = "\
Examples:
  fs-node grow /mnt                   # after the device has grown; all nodes go on working
  fs-node grow --size 2g volume.img   # an unmounted volume";

pub(super) const ADD_JOURNALS: &str = "\
Examples:
  fs-node add-journals /mnt              # for one more node; all others go on working
  fs-node add-journals -j 2 volume.img   # an unmounted volume";

pub(super) const MOUNT: &str = "\
Examples:
  fs-node mount volume.img /mnt               # use the local lock server
  fs-node mount --alone volume.img /mnt       # one machine, no lock server
  fs-node mount --read-only volume.img /mnt   # rescue files
  fs-node mount --endpoints dlm1:7170,dlm2:7170 -o noatime,quota=on /dev/sdb /mnt";

pub(super) const ADD: &str = "\
It needs root, and a host of a cluster: see dlm cluster --help.

Examples:
  fs-node add --create /dev/mapper/shared /srv/data   # on the first host
  fs-node add /dev/mapper/shared /srv/data            # on each other one";

pub(super) const UMOUNT: &str = "\
Examples:
  fs-node umount /mnt
  fs-node umount --lazy /mnt   # even if files are open";

pub(super) const REQUESTS: &str = "\
It needs root, or the user who mounted the volume.

Examples:
  fs-node requests /mnt            # why does my program hang?
  fs-node requests --follow /mnt   # which of its calls are slow?";

pub(super) const VOUCH: &str = "\
It uses the servers and certificates that each session had, and vouches only for those that have provably stopped.

Examples:
  fs-node vouch --wait 600";

pub(super) const FREEZE: &str = "\
Exit status:
  With a command, its status if the volume was frozen for all of its run, and otherwise 1.

Examples:
  fs-node freeze volume.img -- cp --reflink volume.img copy.img
  fs-node freeze --timeout 300 /dev/sdb   # until fs-node thaw, or for five minutes";

pub(super) const THAW: &str = "\
Examples:
  fs-node thaw /dev/sdb";

pub(super) const RUN: &str = "\
Examples:
  fs-node run --volume volume.img --name node1
  fs-node run --volume volume.img --name node2 --mount /mnt";

#[cfg(feature = "laboratory")]
pub(super) const WORKLOAD: &str = "\
Examples:
  fs-node workload --policy ordered --seconds 30
  fs-node workload --compare --seconds 10   # all policies, side by side";

#[cfg(feature = "laboratory")]
pub(super) const REPORT: &str = "\
Examples:
  fs-node workload report runs/*   # compare all saved runs";

pub(super) const EXEC: &str = "\
It serves threads, open, stat, mkdir, unlink, ftruncate, fallocate, mmap, msync, fsync, and the read and write \
families. Every other use of a file on the volume fails. The exit status is the program's.

Examples:
  fs-node exec volume.img -- fallocate -l 16m /glockwork/x
  fs-node exec --policy block volume.img -- fio cross.fio";
