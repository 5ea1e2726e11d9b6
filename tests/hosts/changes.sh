# shellcheck shell=bash disable=SC2016,SC2154 # the hosts' shells expand single quotes; tests/hosts/run sets variables
# The parts of tests/hosts/run in which disks, addresses and versions change. It builds on recovery.sh.

healthy() { await "$1" "dlm status --check | sed -n 1p | grep -x 'HEALTHY: $2'"; }
reboot() { shut_down "$@"; power_on "$@"; }
at_each_boot() { on "$1" "echo '$2' >/etc/at-boot"; }

# The directory /srv/a cannot be made immutable, so it needs a cover.
add_two_volumes() {
    on "$1" 'add="fs-node add --create --fence manual -o nosuid"
        setpriv --bounding-set -linux_immutable $add /dev/mapper/a /srv/a; $add /dev/mapper/b /srv/b
        touch /srv/a/of-a /srv/b/of-b'
}

# Edits the settings of /srv/a in ways that systemd misreads.
edit_by_hand() {
    on "$1" "sed -i '1s/.*/# managed/; s/ -o/\xc2\xa0-o/; s/\$/ # ours\r/' /etc/glockwork/mount-srv-a.conf"
}

# Reboots with exchanged names, and attaches the disk of /srv/a late.
swap_disks() {
    at_each_boot "$1" '(cd /dev; mkdir late; mv mapper/a late/b; mv mapper/b mapper/a)'
    reboot "$1"
    await "$1" 'journalctl --boot --unit glockwork-mount@srv-a | grep "waiting: no disk has the volume"'
    refused "$1" Read-only 'touch /srv/a/beneath'
    on "$1" 'mv /dev/late/b /dev/mapper'
    await "$1" '[ -e /srv/a/of-a -a -e /srv/b/of-b ] && findmnt -t fuse.glockwork,fuseblk.glockwork /srv/a | grep "mapper/b.*nosuid"'
    at_each_boot "$1" :
}

volumes() {
    local before
    add_two_volumes two
    refused one 'the host two has the volume' 'fs-node add --create --fence manual /dev/mapper/local /srv/a'
    on one 'cmp -n 1M /dev/mapper/local /dev/zero; [ ! -e /srv/a ]'
    on two 'fs-node add -o async-direct-io /dev/mapper/a /srv/a'
    edit_by_hand two
    on two 'head -c 1M /dev/mapper/a | dd of=/dev/mapper/local conv=fsync status=none'
    swap_disks two
    healthy one '3 hosts, 3 volumes'
    on one 'dlm status | awk "{ print } length > 80 || /\.nodes|lease only/ { exit 1 }"'
    on one 'setpriv --reuid nobody --regid glockwork --clear-groups dlm status | grep HEALTHY'

    step "a refused removal unmounts nothing"
    before=$(sessions)
    on two 'systemd-run --quiet --service-type exec --unit user --working-directory /srv/a sleep 1d'
    refused one busy 'dlm cluster remove two'
    refused two busy 'fs-node remove --all'
    [ "$(sessions)" = "$before" ]

    step "a host with a new hostname dies"
    at_each_boot two 'echo second >/etc/hostname'
    reboot two
    healthy one '3 hosts, 3 volumes'
    on two 'touch /srv/data/file'
    power_cut two
    want_file one
    await one "dlm status | grep 'next: boot two, or .* dlm fence confirm two'"
    on one 'dlm status; dlm fence confirm second; cat /srv/data/file'
    echo ': >/etc/at-boot' >"$work/site/two.sh"
    power_on two
    healthy two '3 hosts, 3 volumes'
    on two 'fs-node remove /srv/a; fs-node remove /srv/b; rmdir /srv/a /srv/b; head -c 1M /dev/zero >/dev/mapper/local'
    healthy one '3 hosts, 1 volume'
}

addresses() {
    local host line
    for host in one two three; do
        at_each_boot $host "ip address flush dev eth0; ip address add $subnet.$((${number[$host]} + 10))/24 dev eth0"
    done
    reboot one two three
    await two '(dlm status || :) | grep -z "^DOWN.*dlm cluster address two=ADDRESS"'
    refused two 'lacks the address' 'dlm lock free -- true'
    line=$(block docs/hosts.md 'cluster address' | sed 's/^.*# //')
    on two "${line//10.1.0./$subnet.2}"
    share one two three
    healthy three '3 hosts, 1 volume'

    step "the old addresses come back after a power cut"
    for host in one two three; do at_each_boot $host :; done
    power_cut one two three
    power_on one two three
    await one "${line//10.1.0./$subnet.1}"
    share one two three

    step "a script sees that there is no leader"
    for host in two three; do on $host 'systemctl stop dlm-server'; done
    await one 'dlm status | grep "^DOWN: there is no leader"'
    refused one 'there is no leader' 'dlm status --check >/dev/null'
    for host in two three; do on $host 'systemctl start dlm-server'; done
    share one two three

    step "a name has only an IPv6 address"
    new_host four
    on four 'apt install ./glockwork-*.deb' >/dev/null 2>&1
    on four 'echo ::1 four.test >>/etc/hosts; dlm cluster init --address four.test; dlm lock free -- true'
    docker rm --force "$run-four" >/dev/null
}

# Appends numbers to a file of its own, and notes on its system disk which of them were synced. After each number, it
# increments a counter of all hosts 40 times under flock.
start_writer() {
    on "$1" 'cat >/run/writer <<"END"
while [ ! -e /run/enough ]; do
    word=$EPOCHREALTIME; echo $word >>/srv/data/log-$HOSTNAME; sync /srv/data/log-$HOSTNAME
    for _ in {1..40}; do
        flock 9; read -r count </srv/data/counter; echo $((count + 1)) 1<>/srv/data/counter; flock -u 9
    done 9>>/srv/data/counter
    echo $word >>/root/synced; sleep 0.2
done
END
        rm -f /run/enough; systemd-run --quiet --unit logger --remain-after-exit bash -e /run/writer'
}
stop_writer() {
    on "$1" 'systemctl --quiet is-active logger; touch /run/enough'
    await "$1" 'systemctl show logger | grep -x SubState=exited'
    on "$1" 'systemctl stop logger'
}

copies() {
    local host
    rolling
    step "the disk goes back to a copy from before the upgrade"
    for host in one two three; do on $host "systemctl stop $mount_unit"; done
    cp --sparse=always "$work/spare" "$work/disk"
    reboot two
    await two "journalctl --boot --unit $mount_unit | grep 'is an old copy'"
    refused one 'add --replace' 'fs-node add /dev/mapper/shared /srv/data'
    on one 'fs-node add --replace /dev/mapper/shared /srv/data; [ ! -e /srv/data/log-one ]'
    on three "systemctl start $mount_unit"
    share one two three
}

rolling() {
    local host line manual='mount -t fuse.glockwork /dev/mapper/manual /mnt'
    on one 'rm -f /srv/data/log-*; echo 0 >/srv/data/counter'
    for host in one two three; do on $host 'rm -f /root/synced'; done
    # The tilde sorts it before any build of today.
    install_old_packages e9b04e29 0.1.4~released
    cp --sparse=always "$work/disk" "$work/spare"
    on one 'dlm cluster init; fs-node add --fence manual /dev/mapper/shared /srv/data'
    for host in two three; do join_through one $host; on $host 'fs-node add /dev/mapper/shared /srv/data'; done
    add_two_volumes two
    edit_by_hand two
    on one 'fs-node mkfs -j 2 /dev/mapper/manual' >/dev/null
    for host in one three; do on $host "$manual; echo old >/mnt/$host"; done
    hold_lock
    for host in one two three; do start_writer $host; done
    line=$(block docs/upgrading.md only-upgrade)
    for host in two one three; do
        step "$host is upgraded under writes"
        on $host "${line#\# }" >/dev/null 2>&1
        voters $host 3
        # The next shutdown already needs these units.
        on $host 'for unit in glockwork-{shutdown,mounts.target}; do systemctl --quiet is-active $unit; done
            systemctl cat srv-data.mount >/dev/null'
        await $host "[ \$(wc -l </root/synced) -gt $(($(on $host 'wc -l </root/synced') + 5)) ]"
        stop_writer $host
        if [ $host = two ]; then swap_disks two; else on $host "systemctl restart $mount_unit"; fi
        await $host 'fs-node add /dev/mapper/shared /srv/data'
        start_writer $host
        if [ $host = one ]; then
            step "a new mount joins an unfenced volume only with fence=lease"
            on one 'umount /mnt'
            # This disk may count as a local image, so ask for the fence that a shared disk gets by default.
            refused one 'unmount it on all hosts' "$manual -o fenced"
            on one "$manual -o fence=lease; grep -x old /mnt/three; echo new >/mnt/one"
        fi
    done
    step "that volume is fenced after it has been unmounted on all hosts"
    for host in three one; do on $host 'grep -x new /mnt/one; umount /mnt'; done
    for host in one three; do on $host "$manual -o fenced; grep -x old /mnt/three"; done
    for host in one three; do on $host 'umount /mnt'; done
    healthy one '3 hosts, 3 volumes'
    refused one nightly 'dlm lock --try nightly -- true'
    on three 'systemctl --quiet is-active lock'
    release
    for host in one two three; do
        stop_writer $host
        [ "$(on $host 'cksum </root/synced')" = "$(on one "cksum </srv/data/log-$host")" ]
    done
    on one 'wc -l /srv/data/log-*; [ $(cat /srv/data/counter) = $((40 * $(cat /srv/data/log-* | wc -l))) ]'
    refused one 'the host two has the volume' 'fs-node add --create /dev/mapper/local /srv/a'
    on two 'grep "# ours" /etc/glockwork/mount-srv-a.conf; fs-node remove /srv/a; fs-node remove /srv/b'
    reboot two
    share one two three
}

random() {
    end_cluster
    new_host four
    on four 'apt install ./glockwork-*.deb' >/dev/null 2>&1
    lengthen_leases four
    GLOCKWORK_HOSTS=$run GLOCKWORK_SITE=$work/site \
        cargo test --locked --manifest-path "$top/Cargo.toml" --workspace --test system random_operations_keep -- --nocapture
}
