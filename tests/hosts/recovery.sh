# shellcheck shell=bash disable=SC2016,SC2154 # the hosts' shells expand single quotes; tests/hosts/run sets variables
# The parts of tests/hosts/run in which servers lose their data or lack a fence. The host three holds the locks.

settings=/etc/glockwork/dlm-server.toml
mount_unit=glockwork-mount@srv-data

server_of() { on "$1" "sed -n 's/^id = //p' $settings"; }
cluster_of() { on "$1" 'grep ^cluster /var/lib/glockwork/identity'; }
join_through() { on "$2" "dlm cluster join $(on "$1" "dlm cluster invite $2")"; }
voters() { await "$1" "[ \$(dlm server list | grep -c voter) = $2 ] && dlm health && dlm status | grep '256 of 256'"; }

# With the default leases, a busy machine would cost the holders their locks.
lengthen_leases() {
    on "$1" 'mkdir -p /etc/systemd/system/dlm-server.service.d
        printf "%s\n" "[Service]" Environment=DLM_SERVER_{SERVER_LEASE_MS=2000,SESSION_LEASE_MS=15000} \
            >/etc/systemd/system/dlm-server.service.d/leases.conf
        systemctl daemon-reload; systemctl try-restart dlm-server'
}

# Runs the block of docs/troubleshooting.md with the words $2 on the host $1, from its line $3 on.
repair() {
    local lines line
    lines=$(block docs/troubleshooting.md "$2" | tail -n "+${3:-1}" |
        sed -E "s/^# //; s/(add|remove) 2/\1 $(server_of "$1")/; s/10\.0\.0\.2/$subnet.${number[$1]}/")
    while read -r line; do
        echo "$1# $line"
        if [[ $line = *'server add'* ]]; then await "$1" "$line"; else on "$1" "$line"; fi
    done <<<"$lines"
}

hold_lock() {
    on three 'rm -f /run/held; systemd-run --quiet --collect --unit lock dlm lock nightly -- sh -c ">/run/held; sleep 1d"'
    await three '[ -e /run/held ]'
}
hold_file() {
    on "$1" 'rm -f /run/held; systemd-run --quiet --collect --unit file flock /srv/data/image sh -c ">/run/held; sleep 1d"'
    await "$1" '[ -e /run/held ]'
}
hold() { hold_lock; hold_file three; }
release() { on three 'systemctl stop lock file 2>/dev/null || :'; }

# Checks that these hosts get a free lock but neither of the held ones, and that the holders have lost nothing.
held() {
    local host
    for host; do
        refused "$host" nightly 'dlm lock --try nightly -- true' >/dev/null
        on "$host" 'dlm lock free -- true; flock -n -E 9 /srv/data/image false || [ $? = 9 ]' || fail_with_log
    done
    on three 'systemctl --quiet is-active lock && systemctl --quiet is-active file' || fail_with_log
}

# The holders' log tells a lease that has run out from a lock that was granted twice.
fail_with_log() { on three "journalctl --unit lock --unit file --unit $mount_unit --lines 20; false"; }

# Runs the line $2 while the server of $1 is stopped, and waits until the server has refused to start, or serves.
spoil() {
    on "$1" "systemctl stop dlm-server; $2; systemctl start dlm-server"
    await "$1" "[ \$(systemctl show --value --property NRestarts dlm-server) != 0 ] ||
        (dlm health $subnet.${number[$1]}:7170 || :) 2>&1 | grep -E 'serves|belongs to cluster'"
}

# Restarts leaders until the host $1 leads.
lead() {
    local leader
    while leader=$(on "$1" 'dlm cluster list' | awk '/lead/ { print $1 }'); [ "$leader" != "$1" ]; do
        [ "$leader" ] || { on three 'systemctl try-restart "spare*"; dlm lock free -- true'; continue; }
        on "$leader" 'systemctl stop dlm-server; dlm lock free -- true; systemctl start dlm-server'
        await "$leader" "dlm health $subnet.${number[$leader]}:7170"
    done
}

server_down() {
    on "$1" 'systemctl stop dlm-server'
    await "$1" 'dlm status | grep -w down'
    held "$1"
    on "$1" 'systemctl start dlm-server'
    voters "$1" 3
    # After a dead or stalled thread, the server exits and systemd starts it.
    on "$1" 'systemctl kill --signal KILL dlm-server'
}

disk_fails() {
    local damage
    for damage in 'rm -r /var/lib/glockwork' ': >/var/lib/glockwork/identity'; do
        spoil "$1" "$damage"
        held one two three
        await "$1" 'dlm status | grep -w down'
        repair "$1" 'server remove'
        voters "$1" 3
        [ "$(cluster_of "$1")" = "$(cluster_of three)" ]
    done
}

# Starts the further server $1 on three.
spare_server() {
    on three "systemd-run --quiet --collect --unit spare$1 -E DLM_SERVER_SERVER_LEASE_MS=2000 \
        -E DLM_SERVER_SESSION_LEASE_MS=15000 dlm-server --config $settings --id $1 --data /tmp/spare$1 \
        --listen $subnet.${number[three]}:727$1 --http-listen 127.0.0.1:927$1"
}

# A server is down while that of $1 is added again, which only a cluster of five outlasts.
server_misses_a_repair() {
    local spare
    for spare in 8 9; do
        spare_server $spare
        await three "dlm server add $spare $subnet.${number[three]}:727$spare"
        voters three $((spare - 4))
    done
    on three 'systemctl stop spare9'
    repair "$1" 'server remove'
    voters three 5
    lead "$1"
    spare_server 9
    logs three spare9 'storage does not match'
    on "$1" 'systemctl restart dlm-server'
    await three "dlm health $subnet.${number[three]}:7279"
    for spare in 9 8; do
        await three "dlm server remove $spare"
        voters three $((spare - 5))
    done
    on three 'systemctl stop "spare*"; rm -r /tmp/spare?'
}

no_leader() {
    on "$1" 'systemctl stop dlm-server'
    on three 'systemctl stop dlm-server'
    await "$1" '(dlm status || :) | grep "no leader; term"'
    await three '! systemctl is-active lock'
    on "$1" 'systemctl start dlm-server'
    on three 'systemctl start dlm-server'
    voters "$1" 3
    hold_lock
}

unresponsive_session() {
    local session
    on "$1" 'rm -f /run/held; systemd-run --quiet --collect --unit other dlm lock other -- sh -c ">/run/held; sleep 1d"'
    await "$1" '[ -e /run/held ]'
    session=$(on "$1" "dlm sessions | grep -o '$1:[^ ]*'")
    on "$1" "dlm purge --lockspace default --session $session; dlm evict $session; dlm lock other -- true"
    await "$1" '! systemctl is-active other'
}

connection_fails() {
    local at=$subnet.${number[$1]}:7170 keys=/etc/glockwork/cluster bare='GLOCKWORK_CONFIG=/dev/null dlm status'
    refused "$1" 'it speaks TLS' "$bare --endpoints $at"
    refused "$1" 'requires a client certificate' "$bare --endpoints $at --tls-ca $keys/authorities.pem"
    refused "$1" 'HTTP port' 'dlm status --endpoints 127.0.0.1:9170'
    on "$1" "$bare --endpoints $at --tls-ca $keys/authorities.pem --tls-cert $keys/host.pem --tls-key $keys/host.key" >/dev/null
}

# The node of $1 dies, and that of $2, the only survivor, is stuck.
replay_pending() {
    local host
    on three "systemctl stop file; systemctl stop $mount_unit"
    on "$1" "echo $1 >/srv/data/kept; sync /srv/data/kept /srv/data"
    for host in "$1" "$2"; do on "$host" "systemctl kill --signal STOP $mount_unit"; done
    on "$1" "dlm evict $1; dlm fence confirm $1; dlm status | tr -s ' \n' ' ' | grep -o 'wait for $2 [^ ]* to replay'
        dlm evict $2; dlm fence confirm $2"
    on three "systemctl start $mount_unit; grep -x $1 /srv/data/kept"
    for host in "$1" "$2"; do
        on "$host" "systemctl kill --signal KILL $mount_unit"
        await "$host" 'cat /srv/data/kept'
    done
    hold_file three
}

# The node of $1 dies, and the disk goes back to before its mount. To the survivor $2, that is another volume.
journal_is_missing() {
    local host
    on three 'systemctl stop file'
    for host in one two three; do on $host "systemctl stop $mount_unit"; done
    on "$2" "systemctl start $mount_unit"
    cp "$work/disk" "$work/before"
    on "$1" "systemctl start $mount_unit; systemctl kill --signal STOP $mount_unit"
    dd if="$work/before" of="$work/disk" bs=64k skip=1 seek=1 conv=notrunc,sparse,fsync status=none
    on "$1" "dlm evict $1; dlm fence confirm $1"
    logs "$2" "$mount_unit" 'cannot be replayed.*see the same volume'
    on "$2" "systemctl restart --no-block $mount_unit"
    # The disk has also lost its last generation.
    logs "$2" "$mount_unit" 'is an old copy'
    on "$2" 'fs-node add --replace /dev/mapper/shared /srv/data'
    logs "$2" "$mount_unit" "journal of $1 is not replayed"
    on "$1" "systemctl kill --signal KILL $mount_unit"
    on three "systemctl start $mount_unit"
    await "$1" 'cat /srv/data/image'
    hold_file three
}

force_single() {
    on "$1" 'systemctl stop dlm-server; sleep 20'
    on three '! systemctl --quiet is-active lock'
    repair "$1" force-single
    await three 'dlm lock free -- true'
    release
}

# The servers of $2 and three lose their data.
most_lost() {
    local host
    for host in "$2" three; do on "$host" 'systemctl stop dlm-server; rm -r /var/lib/glockwork'; done
    force_single "$1"
    for host in "$2" three; do repair "$host" 'server remove' 3; done
    for host in one two three; do await $host 'touch /srv/data/again'; done
    share one two three
    hold
}

# Puts a new machine in the place of $1, which is off and removed.
replace() {
    docker rm "$run-$1" >/dev/null
    new_host "$1"
    on "$1" 'apt install ./glockwork-*.deb' >/dev/null 2>&1
    lengthen_leases "$1"
    join_through three "$1"
    on "$1" 'fs-node add /dev/mapper/shared /srv/data'
}

host_lost() { power_cut "$1"; on three "dlm cluster remove --powered-off $1"; replace "$1"; }

most_hosts_lost() {
    power_cut one two
    force_single three
    on three 'dlm cluster remove --powered-off one; dlm cluster remove --powered-off two'
    replace one
    replace two
    await three 'touch /srv/data/again'
    share one two three
    hold
}

all_lost() {
    local host
    on one 'echo all >/srv/data/kept; sync /srv/data/kept'
    for host in one two three; do on $host 'systemctl stop dlm-server; rm -r /var/lib/glockwork'; done
    for host in one two three; do on $host 'systemctl start dlm-server'; done
    await one '(dlm lock --try nightly -- true || :) 2>&1 | grep "not found its cluster"'
    release
    for host in one two three; do repair $host 'cluster reset'; done
    on one 'dlm cluster init'
    # Not even the only server founds again.
    spoil one 'rm -r /var/lib/glockwork'
    refused one 'dlm:' 'dlm lock --try nightly -- true'
    on one 'dlm cluster reset --yes; dlm cluster init'
    for host in two three; do join_through one $host; done
    repair one 'fs-node replay'
    for host in one two three; do on $host 'fs-node add --fence manual /dev/mapper/shared /srv/data; grep -x all /srv/data/kept'; done
}

# Takes the locks, and runs each procedure on the first host and on another. Its $2 is the remaining one of these two.
while_held() {
    local procedure pair host
    for host in one two three; do lengthen_leases $host; voters $host 3; done
    hold
    for procedure; do
        for pair in one:two two:one; do
            step "${procedure//_/ } on ${pair%:*}"
            # shellcheck disable=SC2034 # faults.sh reads the logs from then on
            began=$EPOCHREALTIME
            $procedure "${pair%:*}" "${pair#*:}"
            await three "dlm health $subnet.${number[${pair%:*}]}:7170"
            voters three 3
            held one two three
        done
    done
}

recovery() {
    while_held disk_fails server_misses_a_repair server_down no_leader unresponsive_session connection_fails \
        replay_pending journal_is_missing most_lost host_lost
    step "most hosts are lost"
    most_hosts_lost
    held one two three
    step "all servers are lost"
    all_lost
    share one two three
}

is_private() {
    refused "$1" 'denied' "setpriv --reuid nobody --regid glockwork --clear-groups cat $settings"
    on "$1" "runuser -u glockwork -- dlm-server --config $settings --check >/dev/null"
}

disks() {
    on one 'truncate -s 1G /tmp/vmfs; printf "\x0d\xd0\x01\xc0" | dd of=/tmp/vmfs bs=1M seek=1 conv=notrunc status=none'
    refused one VMFS 'fs-node add --create --fence manual /tmp/vmfs /srv/vmfs'
    on one 'cmp -n 1M /tmp/vmfs /dev/zero; rm /tmp/vmfs'
    is_private one
    is_private three
}

end_cluster() {
    local host
    for host in one two three; do on $host 'fs-node remove --all'; done
    for host in one two three; do on $host 'dlm cluster reset --yes'; lengthen_leases $host; done
}

# Makes a cluster whose volume relies on the fence of one and two. The fence succeeds only after fence_holds allows it.
fenced_cluster() {
    local host
    on one 'dlm cluster init'
    join_through one two
    for host in one two; do
        on $host "sed -i '2i fence-command = \"grep -qs yes /run/fence\" # ours' $settings; systemctl restart dlm-server"
        voters $host 2
    done
    for host in one two; do on $host 'fs-node add /dev/mapper/shared /srv/data'; done
    join_through one three
}

# Pauses two while three leads.
fence_holds() {
    lead three
    hold_file two
    docker pause "$run-two" >/dev/null
    on one 'rm -f /run/got; systemd-run --quiet --collect flock /srv/data/image touch /run/got'
    await one '[ -e /run/got ] || dlm status | tr -s " \n" " " | grep "which failed"'
    on one '[ ! -e /run/got ]'
    power_cut two
    on one 'echo yes >/run/fence'
    await one '[ -e /run/got ]'
    power_on two
    share one two
    on one 'rm /run/fence'
}

fences() {
    end_cluster
    fenced_cluster
    on three "grep '# ours' $settings; sed -i '/# ours/d' $settings; systemctl restart dlm-server"
    voters three 3
    fence_holds
    on two 'grep -e --fenced /etc/glockwork/mount-srv-data.conf'
}

install='apt install -o Dpkg::Options::=--force-confold --allow-downgrades'

# Ends the cluster, and gives all hosts the packages of the last release.
install_old_packages() {
    local host old
    old=$("$top/tests/upgrade/build" "$1")
    rm -rf "$work/packages/old"
    DPKG_DEB_COMPRESSOR_TYPE=none "$old/deploy/packages" --from "$old/bin" --version "$2" "$work/packages/old"
    end_cluster
    for host in one two three; do on $host "$install ./old/glockwork-*.deb" >/dev/null 2>&1; done
}

upgrade() {
    local host
    install_old_packages c9c9d6fb 0.1.1
    fenced_cluster
    on one "systemctl stop $mount_unit"
    hold_lock
    for host in three two; do
        on $host "$install ./glockwork-*.deb" >/dev/null 2>&1
        voters $host 3
    done

    step "the first host, still of the old version, founds a second cluster"
    # Programs that ran before the upgrade would believe its server.
    release
    hold_lock
    on two "systemctl stop $mount_unit"
    spoil one 'rm -r /var/lib/glockwork'
    [ "$(cluster_of one)" != "$(cluster_of two)" ]
    for host in two three; do refused $host nightly 'dlm lock --try nightly -- true'; done
    refused two 'belongs to cluster' "dlm lock --endpoints $subnet.${number[one]}:7170 --try nightly -- true"
    on one "$install ./glockwork-*.deb" >/dev/null 2>&1
    await one 'journalctl --unit dlm-server | grep "and this host is in"'
    refused one nightly 'dlm lock --try nightly -- true'
    repair one 'server remove'
    voters one 3
    on three 'systemctl is-active lock'
    release

    step "the settings are private and keep their edits, and the old mounts keep their fence"
    for host in one two; do
        is_private $host
        on $host "grep '# ours' $settings; grep -x 'join = true' $settings; systemctl start $mount_unit"
    done
    fence_holds
}

# Waits until the first host reports exactly one problem, with the words $1.
has_one_problem() { await one "dlm status >/run/status; grep ', 1 problem$' /run/status && grep -F '$1' /run/status"; }

# Waits for such a problem, and runs its next step $3 on the host $2.
mend() {
    has_one_problem "$1"
    on one "grep -F 'run $3' /run/status"
    on "$2" "$3"
    await one 'dlm status | grep ^HEALTHY'
}

health() {
    local host
    on two 'fs-node freeze --timeout 200 /dev/mapper/shared'
    mend 'is frozen' one 'fs-node thaw /dev/mapper/shared'
    on two 'systemctl stop glockwork-host'
    mend 'does not respond on two' two 'systemctl start glockwork-host.service'
    on two 'systemd-run --quiet --unit idler -p Type=exec -p WorkingDirectory=/srv/data sleep 200; umount -l /srv/data'
    refused two 'is not mounted' 'fs-node add /dev/mapper/shared /srv/data'
    mend 'is detached from its mount point' two "systemctl restart $mount_unit"
    on two 'systemctl stop idler'

    step "a dead host is one problem"
    share two one three
    power_cut two
    has_one_problem 'two is down'
    has_one_problem 'is unresponsive'
    want_file one
    has_one_problem 'wait for its fence'
    on one 'dlm fence confirm two'
    has_one_problem 'remove --powered-off two'
    power_on two
    share one two three

    step "the other servers join again after force-single"
    for host in one two three; do on $host "systemctl stop $mount_unit"; done
    for host in one two three; do on $host 'systemctl stop dlm-server'; done
    repair one force-single
    for host in two three; do
        await $host "dlm status | grep 'run dlm cluster init on $host'"
        on $host 'dlm cluster init'
    done
    for host in one two three; do on $host "systemctl start $mount_unit"; done
    await one 'dlm status | grep ^HEALTHY'
}
