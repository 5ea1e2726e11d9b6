# shellcheck shell=bash
# The steps of tests/guest/manual. They run as root in its guest, and would wreck any other machine.

[ -e /etc/systemd/system/scripts.service ] || exit 2
set -Eeuo pipefail
trap 'echo "steps.sh:$LINENO failed: $BASH_COMMAND"; journalctl --no-pager --boot --lines 60' ERR
export GLOCKWORK_ENDPOINTS=dlm1:7170,dlm2:7170,dlm3:7170
settings=/etc/glockwork/dlm-server.toml
packages=(glockwork-server glockwork-node glockwork-client)
cd /host/old

# Prints the first block of code in the page $1 that has the words $2.
block() {
    awk -v words="$2" '/^```/ { if (inside && index(text, words)) { printf "%s", text; found = 1; exit }
        inside = !inside; text = ""; next } { text = text $0 "\n" } END { exit !found }' "/host/docs/$1"
}

# Runs the commands of such a block that are meant for this machine.
follow() { bash -exc "$(block "$@" | sed -nE 's/^(one|both|all)?# //p')"; }

# Runs the command $2, which the page $1 has within a sentence.
as_in() {
    grep -qF "\`$2\`" "/host/docs/$1"
    bash -exc "$2"
}

# The host ends a step that waits for too long.
await() { until "$@" >/dev/null 2>&1; do sleep 1; done; }
fails() { if "$@"; then return 1; fi; }
property() { systemctl show --value --property "$@"; }
has_lockspace() { lvmlockctl --info | grep "^LS dlm $1$"; }
sessions() { dlm sessions --json | grep '"session"' | sort; }
is_served() { dlm status | grep '256 of 256'; }
has_grown() { [ "$(wc -l <"$1")" -gt "$2" ]; }

installing_starts_nothing() {
    echo 'APT::Get::Assume-Yes "true"; APT::Sandbox::User "root";' >/etc/apt/apt.conf.d/yes
    # The index of manual pages takes minutes here.
    rm -f /var/lib/man-db/auto-update
    ss -Hltun >/tmp/listening
    as_in servers.md 'apt install ./glockwork-server_*.deb'
    apt install ./glockwork-{node,client}_*.deb
    ss -Hltun | diff /tmp/listening -
    fails pidof dlm dlm-server fs-node
    [ "$(find /etc/systemd/system -name '*glockwork*' -o -name 'dlm-server*' -o -name 'fs-node*')" = '' ]
    man -w dlm-lock dlm-server fs-node-mount mount.fuse.glockwork
}

the_servers_form_a_cluster() {
    printf '%s\n' '127.0.0.1 localhost one' '10.0.0.1 dlm1' '10.0.0.2 dlm2' '10.0.0.3 dlm3' >/etc/hosts
    cat >/etc/systemd/system/addresses.service <<'END'
[Unit]
Before=network-online.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'for n in 1 2 3; do ip address add 10.0.0.$$n/32 dev lo; done'
[Install]
WantedBy=network-online.target
END
    systemctl enable --now addresses
    block servers.md 'id = 1' >>$settings
    # Three servers share one slow processor.
    echo 'server-lease-ms = 1000' >>$settings
    as_in servers.md 'systemctl enable --now dlm-server'
    for n in 2 3; do
        systemd-run --unit "dlm$n" dlm-server --config $settings --id $n --listen "10.0.0.$n:7170" --data "/tmp/dlm$n"
    done
    await is_served

    # Their heartbeats would make all further steps ten times slower, so dlm1 restarts as a cluster of one.
    systemctl stop dlm2 dlm3 dlm-server
    rm -r /var/lib/glockwork
    sed -i '/^peer/d' $settings
    systemctl start dlm-server
}

a_volume_group_is_shared() {
    follow shared-lvm.md 'apt install'
    block shared-lvm.md 'fence-command =' >>$settings
    systemctl restart dlm-server
    await is_served
    follow shared-lvm.md vgcreate
    echo letter | dd of=/dev/data/mail conv=fsync status=none
    grep -x active /sys/class/watchdog/watchdog0/state
    fails glockwork-enable-lvm elsewhere:7170
    grep -x "GLOCKWORK_ENDPOINTS=$GLOCKWORK_ENDPOINTS" /etc/glockwork/agent.conf
}

a_volume_is_mounted_from_fstab() {
    echo 'KERNEL=="vdc", SYMLINK+="disk/by-id/shared"' >/etc/udev/rules.d/90-small.rules
    udevadm control --reload
    udevadm trigger --settle /dev/vdc
    block mount.md x-systemd.mount-timeout >>/etc/fstab
    follow mount.md 'systemctl start'
    findmnt --list --types fuse.glockwork /srv/data
    echo hello >/srv/data/file
}

# Installs the example settings $2 of the package $1 as $3, without TLS and for this machine's names.
adapt() {
    sed '/TLS/d; s/node1\.example/one/; s/\.example//g; s/0\.0\.0\.0/127.0.0.1/; s/shared-volume/shared/
        s|/srv/data|/srv/unit|; s|/run/docker.sock|/run/no-engine|' \
        "/usr/share/doc/glockwork-$1/examples/$2.conf" >"/etc/glockwork/$3.conf"
}

the_other_units_start() {
    adapt node mount mount-data
    mkdir /srv/unit
    systemctl start glockwork-mount@data
    grep -x hello /srv/unit/file
    systemctl stop glockwork-mount@data

    adapt node fs-node fs-node-data
    systemctl start fs-node@data
    await dlm node glocks one
    [ "$(property NRestarts fs-node@data)" = 0 ]
    systemctl stop fs-node@data

    adapt client fence-agent fence-agent
    groupadd --system docker
    systemctl start glockwork-fence-agent
    await sh -c 'ss -Hltn | grep 127.0.0.1:7179'
    systemctl stop glockwork-fence-agent
}

late_devices_are_taken() {
    local driver=/sys/bus/virtio/drivers/virtio_blk disk
    disk=$(basename "$(realpath /sys/block/vdb/device)")
    vgchange -an data
    systemctl stop lvmlocks
    echo "$disk" >$driver/unbind
    udevadm settle
    systemctl start lvmlocks glockwork-lockstart
    fails has_lockspace lvm_data
    echo "$disk" >$driver/bind
    await has_lockspace lvm_data
    await lvchange -aey data/mail
}

an_upgrade_keeps_locks_and_mounts() {
    local server agent count
    # Each round needs the servers: it takes locks that no node has cached.
    cat >/tmp/load <<'END'
for ((n = 1; ; n++)); do
    [ ! -e /tmp/enough ] || exit 0
    echo $n | dd of=/srv/data/load-$n conv=fsync status=none
    dd if=/dev/data/mail iflag=direct count=1 of=/dev/null status=none
    echo $n >>/tmp/rounds
    sleep 0.2
done
END
    bash -e /tmp/load &
    local load=$!
    await has_grown /tmp/rounds 2
    sessions >/tmp/sessions
    dlm agent status >/tmp/agent
    server=$(property MainPID dlm-server) agent=$(property MainPID glockwork-agent)
    (cd /host/new && follow upgrading.md 'apt install')
    [ "$(dpkg-query --show --showformat '${Version}' "${packages[@]}")" = 222 ]
    man -w dlm-lock dlm-server fs-node-mount mount.fuse{,blk}.glockwork
    [[ $(property MainPID dlm-server) != "$server" && $(property MainPID glockwork-agent) != "$agent" ]]
    await is_served
    await dlm agent status
    await has_grown /tmp/rounds "$(($(wc -l </tmp/rounds) + 10))"
    touch /tmp/enough
    wait $load
    sessions | diff /tmp/sessions -
    dlm agent status | diff /tmp/agent -
    lvcreate -L 8M -n after data
    # The new helper ends the old daemon.
    pgrep -f 'mount.fuse(blk)?.glockwork'
    umount /srv/data
    fails pgrep -f 'mount.fuse(blk)?.glockwork'
    systemctl start /srv/data
    findmnt --list --types fuseblk.glockwork /srv/data
    while read -r count; do [ "$(<"/srv/data/load-$count")" = "$count" ]; done </tmp/rounds

    server=$(property MainPID dlm-server)
    echo 'colour = "red"' >>$settings
    apt reinstall /host/new/glockwork-server_*.deb
    [ "$(property MainPID dlm-server)" = "$server" ]
    sed -i '$d' $settings
}

a_file_is_not_synced() { echo unsynced >/srv/data/last; }

all_is_back() {
    await systemctl is-active glockwork-lockstart
    await systemctl is-active srv-data.mount
    grep -x hello /srv/data/file
    await lvchange -aey data/mail
    [ "$(head -n 1 /dev/data/mail)" = letter ]
    grep -x active /sys/class/watchdog/watchdog0/state
    systemctl is-system-running --wait
}

all_is_back_after_a_reboot() {
    all_is_back
    grep -x unsynced /srv/data/last
    # A clean shutdown leaves nothing to fence.
    fails journalctl --unit dlm-server --grep 'fencing: '
    fails journalctl --grep 'ordering cycle'
}

the_server_will_be_late() {
    systemctl disable dlm-server
    echo synced | dd of=/srv/data/last conv=fsync status=none
    sync
}

all_is_back_after_a_power_cut() {
    await systemctl is-active multi-user.target
    # Outlasts the 90 s that systemd gives a mount or a service by default.
    sleep 100
    fails findmnt /srv/data
    fails systemctl is-active glockwork-lockstart
    systemctl start dlm-server
    # The sleep fences the agent, but not the mount. The guest has no hardware ID, so it cannot attest for the mount.
    await systemctl is-active glockwork-lockstart
    await sh -c 'dlm status | grep "only sleeps"'
    dlm fence confirm one
    all_is_back
    grep -x synced /srv/data/last
    journalctl --boot --unit dlm-server --grep 'fencing: '
}

# Fails unless the journal says that the unit $1 has started. For a template, any instance counts.
has_started() { journalctl --quiet --output cat --grep "^(Started|Finished|Reached target) ${1/@./@.+\\.}" --lines 1; }

every_unit_has_started() {
    local unit
    for unit in $(dpkg --listfiles "${packages[@]}" | sed -n 's|.*/systemd/system/||p'); do
        # Only `dlm cluster` starts these two units, so tests/guest/shutdown checks them.
        [[ $unit == glockwork-host.service || $unit == glockwork-shutdown.service ]] || has_started "$unit"
    done
}

removing_keeps_data() {
    fails dpkg --remove glockwork-node
    fails dpkg --remove glockwork-client
    grep -x hello /srv/data/file
    dlm agent status
    umount /srv/data
    fsck.gfs2 -n /dev/vdc
    vgchange -an data
    systemctl stop lvmlocks lvmlockd
    apt purge "${packages[@]}"
    fails pidof dlm dlm-server fs-node
    [ "$(find /etc -xtype l -name '*glockwork*')" = '' ]
    [ "$(find /var/lib/glockwork -type f)" != '' ]
}

# The steps from here on are those of tests/guest/pages.
a_disk_with_reservations_needs_no_choice() {
    ln -s mpatha /dev/mapper/shared
    dlm cluster init --address 127.0.0.1
    fs-node add --create /dev/mapper/shared /srv/data
    fs-node reservations /dev/mapper/shared | grep 'paths of this host'
    dlm status | grep "the disk's reservations"
    # Another initiator has no key.
    fails dd if=/dev/zero of=/dev/sda bs=4k count=1 oflag=direct status=none
}

a_mount_is_exported_by_nfs() {
    block programs.md fsid= | sed 's|10.0.0.0/24|127.0.0.1|' >>/etc/exports
    follow programs.md leases-enable
    systemd-analyze verify multi-user.target
    echo old >/srv/data/letter
    mount -t nfs4 127.0.0.1:/srv/data /mnt/a
    grep -x old /mnt/a/letter
    echo new and longer >/srv/data/letter
    grep -x 'new and longer' /mnt/a/letter
    echo answer >/mnt/a/answer
    grep -x answer /srv/data/answer
    umount /mnt/a
    systemctl disable --now nfs-server
}

the_kernel_and_a_node_take_turns() {
    follow volumes.md 'reservations --off'
    grep -x answer /srv/data/answer
    echo from the kernel >/srv/data/kernel
    follow volumes.md rgrplvb
    grep -x 'from the kernel' /srv/data/kernel
    fs-node reservations /dev/mapper/shared | grep 'paths of this host'
}

# Prints all that a program sees of the files below $1, but for access times and inode numbers.
contents() (
    cd "$1"
    find . -mindepth 1 \( -type d -printf '%p %M %n %U:%G\n' -o -printf '%p %M %n %U:%G %s %T@ %l\n' \) | sort
    find . -type f -exec md5sum {} + | sort
    getfacl tree/punched
)

# Makes changes of many kinds in the new directory $1, and commits them to the node's journal. A node would write its
# journal in place if they took 1 MiB, or freed an inode that it has committed.
make_changes() (
    mkdir "$1" && cd "$1"
    mkdir many
    # The directory outgrows its inode, and the large files get indirect blocks.
    touch many/a-name-that-is-rather-long-{1..70}
    for name in large cut; do dd if=/dev/urandom of=$name bs=40K seek=100 count=1 status=none; done
    head -c 48K /dev/urandom >punched
    echo small >small
    sync large cut punched small
    truncate -s 5000 cut
    fallocate --punch-hole --offset 8K --length 32K punched
    ln small linked
    ln -s large symbolic
    mv small moved
    rm linked
    chown 12:34 cut
    setfacl -m u:56:r punched
    sync .
    # This data takes the blocks that were freed, whose older copies in the journal must not be replayed.
    head -c 100K /dev/urandom >late
    sync late .
)

# Kills two nodes on a new volume of the name $1, and compares what they showed with what the kernel shows.
crash_and_replay() {
    local node daemons=()
    fs-node mkfs -q -O -j 2 -J 8 -t "test:$1" /dev/vdc
    for node in a b; do
        fs-node mount --foreground --fence lease --name "$1-$node" \
            "$(losetup --find --show --direct-io=on /dev/vdc)" "/mnt/$node" &
        daemons+=($!)
        await mountpoint "/mnt/$node"
    done
    # Each node takes the locks that it will need, so that the other does not have to pass any on later.
    for node in a b; do mkdir "/mnt/$node/$node"; done
    for node in a b; do touch "/mnt/$node/$node/first"; done
    for node in a b; do make_changes "/mnt/$node/$node/tree"; done
    # Each node lists only its own files, so that neither has to write its changes in place.
    for node in a b; do contents "/mnt/$node/$node"; done >/tmp/before
    kill -KILL "${daemons[@]}"
    wait "${daemons[@]}" || true
    umount -l /mnt/{a,b}
    losetup --detach-all
    blockdev --flushbufs /dev/vdc

    dmesg --clear
    mount -t gfs2 -o lockproto=lock_nolock,acl /dev/vdc /mnt/a
    dmesg
    for node in a b; do contents "/mnt/a/$node"; done | diff /tmp/before -
    umount /mnt/a
    fsck.gfs2 -n /dev/vdc
}

the_kernel_replays_the_journals_of_two_nodes() {
    local round
    # A node's periodic work may have emptied its journal just before the crash.
    for round in 1 2 3; do
        crash_and_replay "replay$round"
        [ "$(dmesg | grep -cE 'jid=[01]: Replayed [0-9]{2,}')" != 2 ] || return 0
    done
    false
}

# The steps from here on are those of tests/guest/shutdown.
a_service_uses_a_volume_on_shared_lvm() {
    rm -f /var/lib/man-db/auto-update
    dpkg --install ./*.deb
    dlm cluster init --address 127.0.0.1
    glockwork-enable-lvm 127.0.0.1:7170
    vgcreate --shared data /dev/vdc
    lvcreate -y -L 512M -n files data
    lvchange -an data/files
    block shared-lvm.md '[Unit]' >/etc/systemd/system/activate-files.service
    # This has the order of Debian's sanlock, which lvmlocks.service follows.
    printf '%s\n' '[Unit]' After=remote-fs.target '[Service]' ExecStart=true RemainAfterExit=yes \
        '[Install]' WantedBy=multi-user.target >/etc/systemd/system/sanlock.service
    systemctl enable --now activate-files sanlock
    fs-node mkfs -q -j 2 -J 8 /dev/data/files
    fs-node add --fence manual /dev/data/files /srv/data
    findmnt --types fuseblk.glockwork /srv/data
    # The service needs a unit file, because a reload of systemd damages the quoted ExecStop of a transient unit.
    printf '%s\n' '[Unit]' After=remote-fs.target '[Service]' 'ExecStart=sh -c "exec sleep infinity >/srv/data/disk"' \
        'ExecStop=sh -c "sleep 40; echo last >/srv/data/disk"' >/etc/systemd/system/guests.service
    systemctl start guests
    # This service outlasts the other, and only its directive orders it.
    printf '%s\n' '[Unit]' RequiresMountsFor=/srv/data/mail '[Service]' Type=oneshot RemainAfterExit=yes \
        'ExecStart=sh -c "echo start >>/srv/data/log"' 'ExecStop=sh -c "sleep 50; echo stop >>/srv/data/log"' \
        '[Install]' WantedBy=multi-user.target >/etc/systemd/system/mail.service
    systemctl enable --now mail
}

the_shutdown_has_kept_its_order() {
    local log=(journalctl --no-pager --boot -1 --unit 'lvmlock*' --unit 'glockwork-*')
    # It holds the lockspaces back until the mount's first start has ended.
    systemctl stop sanlock
    "${log[@]}" --lines 40
    "${log[@]}" --grep ' 0 logical volume.*now active'
    fails "${log[@]}" --grep 'in use|timed out'
    fails journalctl --grep 'ordering cycle'
    has_started glockwork-host.service
    has_started glockwork-shutdown.service
    await systemctl is-active glockwork-mount@srv-data
    grep -x last /srv/data/disk
    await systemctl is-active mail
    [ "$(xargs </srv/data/log)" = 'start stop start' ]
    dlm status | grep ' 0 dead'
}
