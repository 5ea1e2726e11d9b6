# shellcheck shell=bash disable=SC2016,SC2154 # the hosts' shells expand single quotes; tests/hosts/run sets variables
# The part of tests/hosts/run in which services depend on a volume through systemd. It builds on recovery.sh and
# changes.sh.

# Enables the service $2 on the host $1, with the further arguments in its section [Unit]. The service logs its start
# and its stop in a file on the volume, and its stop first takes $3 seconds.
logging_service() {
    local log=/srv/data/$1-$2
    printf '%s\n' '[Unit]' "${@:4}" '[Service]' Type=oneshot RemainAfterExit=yes \
        "ExecStart=sh -c 'echo start >>$log'" "ExecStop=sh -c 'sleep $3; echo stop >>$log && sync $log'" \
        '[Install]' WantedBy=multi-user.target >"$work/site/$2.service"
    on "$1" "cp /site/$2.service /etc/systemd/system; systemctl --quiet enable --now $2"
}

remove_service() { on "$1" "systemctl --quiet disable --now $2; rm /etc/systemd/system/$2.service"; }

# Checks that the service $2 on the host $1 runs, and has logged the words $3.
has_logged() {
    await "$1" "systemctl is-active $2 || systemctl is-failed $2"
    on "$1" "systemctl --quiet is-active $2; xargs </srv/data/$1-$2 | tee /dev/stderr | grep -qx '$3'"
}

# Either kind of service has to be waited for, even if the other kind has already stopped.
services_outlast_reboots() {
    local host
    # The mount point on two gets a tmpfs beneath the volume.
    on two 'fs-node remove /srv/data; setpriv --bounding-set -linux_immutable fs-node add /dev/mapper/shared /srv/data'
    logging_service two base 3 RequiresMountsFor=/srv/data/directory/below
    logging_service two bound 0 {After,BindsTo}="$mount_unit.service"
    logging_service three base 0 RequiresMountsFor=/srv/data
    logging_service three bound 3 {After,BindsTo}="$mount_unit.service"
    # The mount unit on three inherits a stop from the mount of its parent directory.
    on three 'printf "%s\n" [Mount] What=none Where=/srv >/etc/systemd/system/srv.mount; systemctl daemon-reload
        systemctl show --property Requires srv-data.mount | grep -w srv.mount'
    for host in two three; do
        reboot $host
        has_logged $host base 'start stop start'
        has_logged $host bound 'start stop start'
        on $host '! journalctl --quiet --grep "ordering cycle|Failed unmounting.*/srv/data"'
        voters $host 3
    done
    on three 'rm /etc/systemd/system/srv.mount; systemctl daemon-reload'
    for host in two three; do remove_service $host bound; done
}

the_mount_is_stopped_and_started_on_demand() {
    # The service needs longer than the mount's own timeout.
    on two "mkdir /run/systemd/system/$mount_unit.service.d
        printf '%s\n' [Service] TimeoutStopSec=2 >/run/systemd/system/$mount_unit.service.d/short.conf
        systemctl daemon-reload; systemctl stop $mount_unit
        rm -r /run/systemd/system/$mount_unit.service.d; systemctl daemon-reload
        journalctl --boot --unit $mount_unit --grep 'stays mounted until.*base.service'"
    refused two inactive 'systemctl is-active base'
    refused two Read-only 'touch /srv/data/beneath'
    on two "systemctl start $mount_unit; systemctl start base"
    has_logged two base 'start stop start stop start'

    on three "systemctl stop $mount_unit; systemctl start base"
    has_logged three base 'start stop start stop start'
}

a_service_keeps_running_while_its_mount_comes_back() {
    local log='start stop start stop start'
    on three "systemctl restart $mount_unit"
    has_logged three base "$log"
    on three "systemctl kill --kill-whom main --signal KILL $mount_unit"
    await three "systemctl show --property NRestarts $mount_unit | grep =1 && systemctl is-active $mount_unit"
    has_logged three base "$log"

    # The daemon replaces its mount when it rejoins, because a program has lost a lock on a file that stays open.
    on three 'echo "exec 3>/srv/data/locked; flock 3; >/run/locked; until [ -e /run/unlock ]; do sleep 0.2; done
            flock -u 3; sleep 1d" >/run/locker; systemd-run --quiet --collect --unit locker bash /run/locker'
    await three '[ -e /run/locked ]'
    docker pause "$run-three" >/dev/null
    on one 'systemd-run --quiet --collect flock /srv/data/locked true'
    await one "dlm status | grep '1 dead'"
    docker unpause "$run-three" >/dev/null
    await three "journalctl --boot --unit $mount_unit --grep withdrawn"
    on three 'touch /run/unlock'
    await three "journalctl --boot --unit $mount_unit --grep 'on a new mount'"
    on three "systemctl stop locker; systemctl --quiet is-active srv-data.mount"
    has_logged three base "$log"
}

a_service_waits_through_a_failed_start_of_its_mount() {
    on three "systemctl stop $mount_unit; mkdir /run/systemd/system/$mount_unit.service.d
        printf '%s\n' [Service] 'ExecStartPre=test -e /run/may-mount' >/run/systemd/system/$mount_unit.service.d/late.conf
        systemctl daemon-reload; systemctl start --no-block base"
    await three 'journalctl --boot --unit srv-data.mount --grep "retries after a failed start"'
    on three 'touch /run/may-mount'
    has_logged three base 'start stop start stop start stop start'
    on three "rm -r /run/systemd/system/$mount_unit.service.d; systemctl daemon-reload"
}

a_mount_point_has_an_odd_name() {
    local host
    for host in two three; do remove_service $host base; done
    on three 'fs-node remove /srv/data; ! systemctl cat srv-data.mount'
    on three 'fs-node add /dev/mapper/shared "/srv/odd-name 5"; ln -s "odd-name 5" /srv/link
        systemd-run --quiet --unit odd --remain-after-exit --property "RequiresMountsFor=\"/srv/odd-name 5\"" \
            --property "ExecStop=sh -c \"sleep 2; touch /srv/link/odd\"" --service-type oneshot true
        systemctl stop glockwork-mount@srv-odd-name-5; fs-node remove "/srv/odd-name 5"; rm /srv/link
        fs-node add /dev/mapper/shared /srv/data; rm /srv/data/odd'
}

ordering() {
    local host scene
    for host in one two three; do lengthen_leases $host; done
    for scene in services_outlast_reboots the_mount_is_stopped_and_started_on_demand \
        a_service_keeps_running_while_its_mount_comes_back a_service_waits_through_a_failed_start_of_its_mount \
        a_mount_point_has_an_odd_name; do
        step "${scene//_/ }"
        $scene
        share one two three
    done
}
