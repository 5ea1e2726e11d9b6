# shellcheck shell=bash disable=SC2016,SC2154 # the hosts' shells expand single quotes; tests/hosts/run sets variables
# The part of tests/hosts/run in which several hosts shut down, and the lock servers have to stay up for the slowest
# host. It builds on recovery.sh and changes.sh.

begin_shutdown() { docker kill --signal SIGRTMIN+3 "${@/#/$run-}" >/dev/null; }
await_off() { timeout 120 docker wait "${@/#/$run-}" >/dev/null; }

# Starts a service on the host $1 that saves its state on the volume during its stop, once finish_saving allows it.
start_slow_service() {
    rm -f "$work/site/may-save"
    on "$1" 'rm -rf /srv/data/saved
        echo "until [ -e /site/may-save ]; do sleep 0.2; done; mkdir /srv/data/saved && sync /srv/data" >/run/save
        systemd-run --quiet --collect --unit slow --property RequiresMountsFor=/srv/data \
            --property "ExecStop=sh /run/save" --property TimeoutStopSec=300 sleep infinity'
}

# Lets the service finish, and checks after a boot of the given hosts that its write has arrived.
finish_saving() {
    touch "$work/site/may-save"
    await_off "$@"
    power_on "$@"
    share one two three
    on "$1" '[ -d /srv/data/saved ]'
}

# Waits until the host $1 has logged the words $2 in its current shutdown, and checks that its server is still up.
stays_up() {
    await "$1" "journalctl --boot --unit glockwork-shutdown --grep '$2'"
    on "$1" 'systemctl --quiet is-active dlm-server'
}

count_waits() { on "$1" "journalctl --unit glockwork-shutdown | grep -c 'stays up' || :"; }

one_host_reboots_without_waiting() {
    local before
    before=$(count_waits one)
    reboot one
    voters one 3
    # This holds even if the quorum depends on its server.
    on two 'systemctl stop dlm-server'
    reboot one
    on two 'systemctl start dlm-server'
    [ "$(count_waits one)" = "$before" ]
}

all_hosts_wait_for_the_slowest() {
    start_slow_service three
    begin_shutdown three one two
    stays_up one 'have unmounted: three'
    stays_up two 'have unmounted: three'
    finish_saving one two three
}

hosts_begin_one_after_another() {
    start_slow_service three
    shut_down one
    begin_shutdown two
    stays_up two 'shut down too: three'
    begin_shutdown three
    stays_up two 'have unmounted: three'
    finish_saving one two three
}

the_slowest_host_dies() {
    start_slow_service three
    begin_shutdown three one two
    stays_up one 'have unmounted: three'
    stays_up two 'have unmounted: three'
    power_cut three
    await_off one two
    power_on one two three
}

the_wait_has_a_limit() {
    start_slow_service three
    on one 'mkdir /run/systemd/system/glockwork-shutdown.service.d
        printf "%s\n" [Service] TimeoutStopSec=3 >/run/systemd/system/glockwork-shutdown.service.d/short.conf
        systemctl daemon-reload'
    begin_shutdown three one
    await_off one
    power_on one
    voters one 3
    on one 'journalctl --quiet --unit glockwork-shutdown --grep "timed out"'
    finish_saving three
}

five_hosts_begin_one_after_another() {
    local host
    for host in four five; do
        new_host $host
        on $host 'apt install ./glockwork-*.deb' >/dev/null 2>&1
        lengthen_leases $host
        join_through one $host
    done
    voters one 5
    start_slow_service three
    shut_down four five
    begin_shutdown one
    stays_up one 'shut down too: three, two'
    begin_shutdown three two
    stays_up one 'have unmounted: three$'
    stays_up two 'have unmounted: three$'
    finish_saving one two three
    for host in four five; do
        docker rm --force "$run-$host" >/dev/null
        on one "dlm cluster remove --powered-off $host"
    done
}

shutdowns() {
    local host scene
    for host in one two three; do lengthen_leases $host; done
    for scene in one_host_reboots_without_waiting all_hosts_wait_for_the_slowest hosts_begin_one_after_another \
        the_slowest_host_dies the_wait_has_a_limit five_hosts_begin_one_after_another; do
        step "${scene//_/ }"
        $scene
        share one two three
    done
}
