# shellcheck shell=bash
# The guest's side of tests/guest/reservations. Each iSCSI session has its own initiator name, so the disk takes it for
# another machine.

set -Eeuo pipefail
trap 'echo "failed in line $LINENO of ${FUNCNAME[*]}: $BASH_COMMAND"; tail -n 8 /run/*.log' ERR
shopt -s nullglob

export PATH=/opt/bin:$PATH
target=iqn.2026-01.test:lun
one=/dev/sda two=/dev/sdb map=/dev/mapper/mpatha

await() {
    local deadline=$((SECONDS + 120))
    until "$@"; do
        ((SECONDS < deadline))
        sleep 0.05
    done
}

# Runs a command that must fail and say $1.
refused() {
    local said
    if said=$("${@:2}" 2>&1); then false; fi
    echo "$said"
    grep -qF -- "$1" <<<"$said"
}

# Checks that the report on the disk $1 has the pattern $2 exactly $3 times.
shows() { fs-node reservations "$1" | awk -v pattern="$2" -v wanted="$3" '$0 ~ pattern { n++ } END { exit n != wanted }'; }

# Writes the first block, which gfs2 does not use.
write_raw() { dd if=/dev/zero of="$1" bs=4k count=1 oflag=direct status=none; }

log_in() {
    iscsiadm -m iface -I "$1" -o new
    iscsiadm -m iface -I "$1" -o update -n iface.initiatorname -v "iqn.2026-01.test:$1"
    iscsiadm -m node -T $target -p 127.0.0.1:3260 -I "$1" -o new
    iscsiadm -m node -T $target -p 127.0.0.1:3260 -I "$1" --login
    await test -b "/dev/$1"
    udevadm settle
} >/dev/null

set_up() {
    cp -r /host/bin /opt/
    mkdir -p /etc/target/pr /mnt/{a,b,c}
    modprobe -a fuse target_core_file iscsi_target_mod iscsi_tcp sd_mod dm_multipath dm_round_robin
    local disk=/sys/kernel/config/target/core/fileio_0/disk group=/sys/kernel/config/target/iscsi/$target/tpgt_1 word
    truncate -s 256M /dev/shm/lun
    mkdir -p $disk $group/lun/lun_0 $group/np/127.0.0.1:3260
    echo fd_dev_name=/dev/shm/lun,fd_dev_size=$((256 << 20)),fd_buffered_io=1 >$disk/control
    echo 1234abcd >$disk/wwn/vpd_unit_serial
    echo 1 >$disk/enable
    ln -s $disk $group/lun/lun_0/disk
    for word in authentication=0 generate_node_acls=1 cache_dynamic_acls=1 demo_mode_write_protect=0; do
        echo "${word#*=}" >"$group/attrib/${word%=*}"
    done
    echo 1 >$group/enable
    cat >/etc/multipath.conf <<'END'
blacklist {
    devnode "^(vd|sd[ab])"
}
defaults {
    user_friendly_names yes
    find_multipaths no
}
overrides {
    path_grouping_policy multibus
    path_selector "round-robin 0"
    prio const
    detect_prio no
}
END
    systemctl start iscsid
    for word in sda sdb sdc sdd; do log_in $word; done
    multipath
    await test -b $map
}

# Starts a lock server that knows nothing of any earlier one.
new_cluster() {
    STATE_DIRECTORY=$(mktemp -d) dlm-server --session-lease-ms 5000 &>/run/server.log &
    server=$!
    await dlm health 127.0.0.1:7170 &>/dev/null
}

end_cluster() {
    kill -KILL "$server"
    wait "$server" 2>/dev/null || :
}

new_volume() { fs-node mkfs -qO -j 3 -J 8 -r 32 -t test:data $one; }

# Mounts the device $2 as the node $1, under the command in the other arguments. $options has its mount options.
mount_node() {
    "${@:3}" fs-node mount --foreground -o "${options:-defaults}" --name "$1" "$2" "/mnt/$1" &>"/run/$1.log" &
    await mountpoint -q "/mnt/$1"
}

# Overwrites the file on the node $1 in place, with the word $2.
put() { printf "$2%.0s" {1..1024} | dd of="/mnt/$1/file" bs=4k iflag=fullblock oflag=direct conv=notrunc,fsync status=none; }

# Checks that the file on the device $1 starts with $2, and that the volume is sound.
check_volume() {
    mount_node c "$1"
    [ "$(head -c 4 /mnt/c/file)" = "$2" ]
    fs-node umount /mnt/c
    fsck.gfs2 -n "$1" >/run/fsck.log
}

# Mounts the device $1 as the node a, whose lease's timer is never set, and whose writes are slow enough to catch.
mount_victim() {
    mount_node a "$1" strace -fqq -o /run/trace -e trace=pwritev,timer_settime \
        --inject=timer_settime:retval=0 --inject=pwritev:delay_enter=300ms
    tracer=$!
    put a 'old '
}

# Holds that node as a paused machine would be: one thread has passed all checks, and is about to enter the kernel.
hold() {
    (put a late 2>/dev/null || :) &
    await grep -q 'pwritev(.*latelate' /run/trace
    kill -STOP "$tracer"
}

# Prints the result of the held write, and fails if it has none yet.
held_result() {
    awk '/pwritev\(.*latelate/ { thread = $1 } $1 == thread && sub(/.*\) += /, "") { print; found = 1; exit }
        END { exit !found }' /run/trace
}

# Lets the held write go on, and checks that its result has $1.
release() {
    if held_result; then false; fi
    kill -CONT "$tracer"
    await held_result
    held_result | grep -q "$1"
    umount -l /mnt/a
    wait "$tracer" || :
}

# Holds a write on the device $1, while a node on $2 takes the file over. The write's result must have $3.
outlive() {
    mount_node b "$2"
    mount_victim "$1"
    hold
    put b 'new '
    release "$3"
    fs-node umount /mnt/b
}

test_commands() {
    local word
    new_cluster
    echo '-- devices without reservations'
    fs-node mkfs -qO -j 1 -J 8 /dev/vdc 64m
    refused '/dev/vdc: it cannot be reserved, because it is neither' fs-node reservations --on /dev/vdc
    dmsetup create part --table "0 $(blockdev --getsz $one) linear $two 0"
    new_volume
    refused 'a reservation covers a whole disk' fs-node reservations --on /dev/mapper/part
    dmsetup remove --retry part

    echo "-- another program's reservation"
    fs-node reservations --off $one
    # This write consumes any unit attention about earlier keys, which would make sg_persist fail.
    write_raw $two
    sg_persist -n --out --register --param-sark=0xf $two
    sg_persist -n --out --reserve --param-rk=0xf --prout-type=5 $two
    refused 'another program' fs-node reservations --on $one
    fs-node reservations --clear $one

    echo '-- only machines with a key write'
    fs-node reservations --on $one
    refused 'Invalid exchange' write_raw $two
    sg_persist -n --read-reservation $two | grep 'Write Exclusive, all registrants'
    refused CAP_SYS_RAWIO setpriv --bounding-set -sys_rawio fs-node mount $two /mnt/b
    mount_node a $one
    mount_node b $two
    shows $one '^key' 2
    if grep 'has no fence' /run/a.log; then false; fi
    refused 'only one node per host' fs-node mount $one /mnt/c
    refused 'it is mounted' fs-node reservations --clear --endpoints 127.0.0.1:7170 $map
    for word in --on --off --clear; do refused 'has it mounted' fs-node reservations $word --no-cluster-check $map; done

    echo "-- a successor takes its machine's key"
    put b 'old '
    kill -KILL $!
    wait $! 2>/dev/null || :
    umount -l /mnt/b
    mount_node b $two
    put b 'new '
    shows $one '^key' 2
    fs-node umount /mnt/a
    fs-node umount /mnt/b

    echo '-- commands for an unmounted volume take the disk'
    fs-node quotacheck $map
    refused 'Invalid exchange' write_raw $one
    check_volume $one 'new '
    fs-node mount --alone $two /mnt/b
    put b lone
    fs-node umount /mnt/b
    new_volume
    shows $one 'setting *on' 1

    echo '-- off'
    fs-node reservations --off $two
    shows $one '^key' 0
    write_raw $one
    end_cluster
}

test_fences() {
    new_cluster
    new_volume
    echo '-- with only the lease, the held write destroys newer data'
    fs-node reservations --off $one
    options=fence=lease outlive $one $two 4096
    check_volume $two late

    echo '-- with them, the disk refuses it'
    fs-node reservations --on $one
    outlive $one $two EBADE
    check_volume $two 'new '

    echo '-- also if a new cluster has taken the volume over, and has left again'
    mount_victim $one
    hold
    end_cluster
    new_cluster
    mount_node b $two
    put b next
    fs-node umount /mnt/b
    release EBADE
    check_volume $one next
    end_cluster
}

test_multipath() {
    new_cluster
    new_volume
    fs-node reservations --on $map
    echo '-- a path that comes after the mount gets the key'
    mount_node b $map
    shows $map '2 paths of this' 1
    log_in sde
    multipath -r
    for _ in {1..9}; do put b 'old '; done
    shows $map '3 paths of this' 1
    fs-node umount /mnt/b

    echo '-- a fence closes all paths'
    outlive $map $one EBADE
    for path in /dev/sd[cde]; do refused 'Invalid exchange' write_raw "$path"; done
    check_volume $one 'new '

    echo '-- a survivor fences with a path down'
    echo offline >/sys/block/sdc/device/state
    outlive $one $map EBADE
    echo running >/sys/block/sdc/device/state
    multipath -r
    check_volume $map 'new '
    end_cluster
}

# Gives the initiator $1 a new session, which has another ISID and no key.
log_in_again() {
    iscsiadm -m node -T $target -I "$1" --logout
    udevadm settle
    iscsiadm -m node -T $target -p 127.0.0.1:3260 -I "$1" -o new
    iscsiadm -m node -T $target -p 127.0.0.1:3260 -I "$1" --login
    await test -b "/dev/$1"
    udevadm settle
} >/dev/null

test_logins() {
    local node path
    new_cluster
    new_volume
    fs-node reservations --on $two
    mount_node b $two
    node=$!
    echo '-- a machine whose earlier login has left a key mounts again'
    mount_node a $one
    fs-node umount /mnt/a
    log_in_again sda
    mount_node a $one
    put a 'old '
    fs-node umount /mnt/a

    echo '-- a survivor fences after all its paths have logged in again'
    systemctl start multipathd
    mount_node c $map
    for path in "/sys/block/$(basename "$(realpath $map)")"/slaves/*; do
        multipathd del path "${path##*/}"
        log_in_again "${path##*/}"
        await test -e "$path"
        put c 'old '
    done
    put b last
    kill -KILL $node
    wait $node 2>/dev/null || :
    umount -l /mnt/b
    [ "$(head -c 4 /mnt/c/file)" = last ]
    refused 'Invalid exchange' write_raw $two
    fs-node umount /mnt/c
    systemctl stop multipathd.socket multipathd
    echo "-- and the next node there replaces both logins' keys"
    check_volume $map last
    end_cluster
}

test_failover() {
    local state=/sys/kernel/config/target/core/fileio_0/disk/alua/default_tg_pt_gp/alua_access_state node
    new_cluster
    new_volume
    fs-node reservations --on $one
    mount_node b $two
    mount_node c $map
    mount_node a $one
    node=$!
    put a 'old '
    kill -KILL $node
    wait $node 2>/dev/null || :
    umount -l /mnt/a

    echo '-- a survivor repeats its fence while the array is "transitioning"'
    echo 15 >$state
    # Nobody needs its locks, so it would only be silent.
    dlm evict a
    await grep -q 'tries again' /run/b.log /run/c.log
    echo 0 >$state
    for node in b c; do [ "$(head -c 4 /mnt/$node/file)" = 'old ' ]; done
    refused 'Invalid exchange' write_raw $one
    for node in b c; do fs-node umount /mnt/$node; done
    check_volume $two 'old '
    end_cluster
}

# Mounts the device $1, and runs the other arguments, which end its reservation. The node must stop, and lose nothing.
lose_keys() {
    mount_node a "$1"
    local node=$!
    put a 'old '
    "${@:2}"
    await grep -q 'lost its reservation' /run/a.log
    if put a late 2>/dev/null; then false; fi
    umount -l /mnt/a
    wait "$node" || :
    check_volume "$1" 'old '
    shows "$1" 'only hosts with a key' 1
}

clear_scsi() {
    sg_turs $two >/dev/null || :
    sg_persist -n --out --register --param-sark=0xf $two
    sg_persist -n --out --clear --param-rk=0xf $two
}

# Writes the one sector that an earlier version's --on does.
set_as_before() { printf 'Glockwork keys 1' | dd of="$1" bs=4k seek=13 conv=sync oflag=direct status=none; }

# Checks that an earlier version finds the setting.
is_set_as_before() { dd if="$1" bs=4k skip=13 count=1 iflag=direct status=none | grep -a 'Glockwork keys 1' >/dev/null; }

test_losses() {
    new_cluster
    new_volume
    fs-node reservations --on $one
    echo '-- after fsck.gfs2, a mount on a machine without a key sets the volume again'
    fs-node reservations --clear $one
    fsck.gfs2 -y $one >/run/fsck.log
    fs-node quotacheck $one
    fsck.gfs2 -y $one >/run/fsck.log
    mount_node b $two
    is_set_as_before $two
    fs-node umount /mnt/b

    echo "-- if the volume has no mark left, the disk's reservation counts"
    mkfs.gfs2 -qO -j 3 -J 8 -r 32 -p lock_dlm -t test:data $two
    mount_node a $one
    refused 'Invalid exchange' write_raw $two
    is_set_as_before $one
    fs-node umount /mnt/a

    echo '-- a node whose keys are cleared stops'
    lose_keys $one clear_scsi
    end_cluster
}

test_nvme() {
    local target=/sys/kernel/config/nvmet disk=/dev/nvme0n1 id
    local system=$target/subsystems/disk
    modprobe nvme-loop
    truncate -s 256M /dev/shm/namespace
    mkdir -p $system/namespaces/1 $target/ports/1
    echo 1 >$system/attr_allow_any_host
    losetup -f --show /dev/shm/namespace | tr -d '\n' >$system/namespaces/1/device_path
    echo 1 >$system/namespaces/1/resv_enable
    echo 1 >$system/namespaces/1/enable
    echo loop >$target/ports/1/addr_trtype
    ln -s $system $target/ports/1/subsystems/
    id=$(</proc/sys/kernel/random/uuid)
    nvme connect -t loop -n disk -q "nqn.2014-08.org.nvmexpress:uuid:$id" -I "$id"
    await test -b $disk
    udevadm settle
    new_cluster
    fs-node mkfs -qO -j 3 -J 8 -r 32 -t test:data $disk

    echo '-- a disk that forgets its keys is refused, and left without any'
    refused PTPL fs-node reservations --on $disk
    shows $disk 'setting *off|reservation *none' 2
    shows $disk '^key' 0

    echo '-- a volume that an earlier version has set mounts, until the keys go'
    set_as_before $disk
    lose_keys $disk clear_nvme $disk
    grep 'forgets its keys' /run/a.log
    end_cluster
}

clear_nvme() { nvme resv-release "$1" -n 1 --rrela=1 --crkey="$(fs-node reservations "$1" | awk '/^key/ { print $2 }')"; }

test_availability() {
    GLOCKWORK_STRETCH=1 GLOCKWORK_FAULT_COUNT=${faults:?} run_mount_test availability::a_cluster_without_a_fence_comes_back
}

test_durability() { run_mount_test no_acknowledged_byte_is_lost_under_any_fault; }

run_mount_test() {
    GLOCKWORK_DISKS=$one:$two:$map GLOCKWORK_PROGRAMS=/opt/bin GLOCKWORK_REQUIRE=fuse,gfs2-utils \
        mount-tests --nocapture --exact "fault_durability::$1" | tee /run/result
    grep -q '^test result: ok. 1 passed' /run/result
    shows $one 'setting *on' 1
}
