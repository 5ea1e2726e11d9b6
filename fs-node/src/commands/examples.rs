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
  fs-node mkfs -p lock_nolock local.img 1g   # an image for a single host";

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
  fs-node reservations /dev/mapper/shared   # show which hosts can write";

pub(super) const GROW: &str = "\
Examples:
  fs-node grow /mnt                   # after enlarging the device; all nodes keep running
  fs-node grow --size 2g volume.img   # an unmounted volume";

pub(super) const ADD_JOURNALS: &str = "\
Examples:
  fs-node add-journals /mnt              # allow one more node; all nodes keep running
  fs-node add-journals -j 2 volume.img   # an unmounted volume";

pub(super) const MOUNT: &str = "\
Examples:
  fs-node mount volume.img /mnt               # use the local lock server
  fs-node mount --alone volume.img /mnt       # single host, no lock server
  fs-node mount --read-only volume.img /mnt   # rescue files
  fs-node mount --endpoints dlm1:7170,dlm2:7170 -o noatime,quota=on /dev/sdb /mnt";

pub(super) const ADD: &str = "\
Run this command as root, on a host that belongs to a cluster (see dlm cluster --help).

Examples:
  fs-node add --create /dev/mapper/shared /srv/data   # on the first host
  fs-node add /dev/mapper/shared /srv/data            # on every other host";

pub(super) const UMOUNT: &str = "\
Examples:
  fs-node umount /mnt
  fs-node umount --lazy /mnt   # even if files are open";

pub(super) const REQUESTS: &str = "\
Run this command as root, or as the user who mounted the volume.

Examples:
  fs-node requests /mnt            # why does my program hang?
  fs-node requests --follow /mnt   # which of its calls are slow?";

pub(super) const VOUCH: &str = "\
The systemd unit glockwork-vouch runs this command at boot. For each former session, the command connects with that \
session's lock servers and certificates. It attests only for sessions that have provably stopped.

Examples:
  fs-node vouch --wait 600";

pub(super) const FREEZE: &str = "\
Exit status:
  If you give a command, that command's exit status, or 1 if the volume did not stay frozen until the command exited.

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

pub(super) const EXEC: &str = "\
The program can use threads, and can call open, stat, mkdir, unlink, ftruncate, fallocate, mmap, msync, fsync, and \
the read and write families. All other calls on the volume's files fail. The command exits with the program's status.

Examples:
  fs-node exec volume.img -- fallocate -l 16m /glockwork/x
  fs-node exec --policy block volume.img -- fio cross.fio";
