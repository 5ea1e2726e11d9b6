# shellcheck shell=bash disable=SC2016,SC2154 # the hosts' shells expand single quotes; tests/hosts/run sets variables
# The part of tests/hosts/run in which other software acts on a host: needrestart, apt, Pacemaker and a hypervisor.

main_processes() { on "$1" "systemctl show --property MainPID ${*:2}"; }

library_is_updated() {
    local before host_before packages=(needrestart lib{intl,proc-processtable,sort-naturally,term-readkey,module-find}-perl)
    mkdir "$work/packages/needrestart"
    (cd "$work/packages/needrestart" && apt-get -qq -o APT::Sandbox::User=root download "${packages[@]}")
    # Its other dependencies are for looking at kernels.
    on two 'dpkg --force-depends --install needrestart/*.deb' >/dev/null 2>&1
    before=$(main_processes two "$mount_unit" dlm-server) host_before=$(main_processes two glockwork-host)
    on two 'exec 3>/srv/data/open
        for file in /usr/lib/*/libgcc_s.so.1 /usr/bin/{fs-node,dlm,dlm-server}; do cp -p $file $file.new; mv $file.new $file; done
        needrestart -l -r a; echo written >&3'
    [ "$(main_processes two "$mount_unit" dlm-server)" = "$before" ]
    # This shows that needrestart has seen the update.
    [ "$(main_processes two glockwork-host)" != "$host_before" ]
    on two "dpkg --purge ${packages[*]}" >/dev/null 2>&1
}

removal_is_refused() {
    local line before state="systemctl show --property MainPID,UnitFileState glockwork-host dlm-server $mount_unit
        dpkg --list 'glockwork-*' strace; ls -R /etc/glockwork /usr/share/glockwork*"
    before=$(on two "$state")
    for line in 'apt purge "glockwork-*" strace' 'apt-get remove glockwork-'{client,node,server}; do
        refused two 'volumes are mounted' "$line" >/dev/null
        diff <(on two "$state") - <<<"$before"
    done
    refused two 'volumes are mounted' 'dpkg --purge glockwork-{server,client,node}' >/dev/null
    # dpkg notes the wish before it asks a package.
    on two 'printf "%s install\n" glockwork-{server,client,node} | dpkg --set-selections'
    diff <(on two "$state") - <<<"$before"
    on two 'systemctl stop dlm-server; apt-get remove glockwork-server; apt-get install ./glockwork-server_*.deb
        systemctl start dlm-server' >/dev/null
    voters two 3
}

# Checks that the resource agent on three answers the action $1 with the code $2 in time. $3 sets further variables.
agent_answers() {
    local code=0
    on three "env OCF_RESKEY_{device=/dev/mapper/shared,directory=/mnt/link/,options=fenced,CRM_meta_timeout=20000} \
        ${3:-} timeout 30 /usr/lib/ocf/resource.d/glockwork/mount $1" || code=$?
    echo "$1: $code"
    [ $code = "$2" ]
}

agent_stops() {
    agent_answers stop 0 "${1:-}"
    on three '! findmnt --list --types fuse.glockwork,fuseblk.glockwork'
    await three '! pgrep -f "^fs-node mount"'
}

resource_agent_meets_trouble() {
    local typo=GLOCKWORK_CONFIG=/run/typo.conf
    on three "systemctl stop $mount_unit; mkdir -p /mnt/ocf; ln -sfn ocf /mnt/link; echo GLOCKWORK_ENDPOINT=a:1 >/run/typo.conf"
    agent_answers start 5 $typo
    agent_answers start 6 OCF_RESKEY_options=lease=long
    agent_answers stop 0 OCF_RESKEY_directory=

    agent_answers start 0
    on three 'run() { systemd-run --quiet --collect --service-type exec --unit "$@"; }
        cp /bin/sleep /mnt/ocf; mkdir -p /mnt/ocf/beneath /mnt/ocf2; mount -t tmpfs none /mnt/ocf/beneath
        run busy-shell --working-directory /mnt/ocf env --ignore-signal=TERM sleep 1d
        run busy-file flock /mnt/ocf/open sleep 1d
        run busy-program /mnt/ocf/sleep 1d
        run neighbour --working-directory /mnt/ocf2 sleep 1d'
    agent_stops $typo
    on three 'systemctl is-active neighbour; systemctl stop neighbour; ! systemctl is-active busy-{shell,file,program}'

    agent_answers start 0
    on one 'systemctl stop dlm-server'
    on two 'systemctl stop dlm-server'
    await three '{ dlm status 2>&1 || :; } | grep paused'
    agent_answers monitor 0 OCF_RESKEY_CRM_meta_timeout=8000
    on one 'systemctl start dlm-server'
    on two 'systemctl start dlm-server'
    voters three 3

    on three 'ls /mnt/ocf >/dev/null; kill -STOP $(pgrep -f "^fs-node mount")'
    agent_answers monitor 1 OCF_RESKEY_CRM_meta_timeout=8000
    agent_stops
    on three "systemctl start $mount_unit"
}

host_with_several_sessions_dies() {
    local before
    on two 'fs-node mkfs -q -j 2 -J 8 -t test:second /root/second 128m; mkdir -p /mnt/second
        fs-node mount --fenced --lease 15 --name Two.example /root/second /mnt/second'
    # If the host has rebooted in an earlier part, the command only says that it has attested.
    before=$(sessions)
    on one 'if said=$(dlm fence confirm two); then grep "nothing is left to confirm" <<<"$said"; fi'
    [ "$(sessions)" = "$before" ]
    power_cut two
    await one 'dlm sessions | grep -E " two +(dead|unresponsive)"'
    on one 'dlm fence confirm two; ! dlm sessions | grep -iE " two\S* +(live|dead|unresponsive)"'
    on one 'touch /srv/data/file'
    power_on two
    await two 'fs-node mount --fenced /root/second /mnt/second'
    on two 'fs-node umount /mnt/second; rm /root/second'
}

last_host_stays_off() {
    shut_down one
    await three "dlm status | grep '256 of 256'"
    on two "systemctl stop $mount_unit"
    on three 'echo last >/srv/data/last'
    on two 'systemctl stop dlm-server'
    on three "systemctl stop $mount_unit"
    shut_down two three
    power_on one two
    share one two
    on one 'grep -x last /srv/data/last'
    power_on three
}

data_goes_back_to_a_snapshot() {
    local has_stopped='systemctl is-failed dlm-server && journalctl --unit dlm-server --lines 8 | grep "snapshot.*A disk fails"'
    on three 'systemctl stop dlm-server; cp -a /var/lib/glockwork /root/snapshot; dlm lock free -- true; systemctl start dlm-server'
    await three "dlm health $subnet.${number[three]}:7170"
    on three 'dlm lock free -- true; systemctl stop dlm-server
        rm -r /var/lib/glockwork; mv /root/snapshot /var/lib/glockwork; systemctl start dlm-server'
    await three "$has_stopped"
    on three '! journalctl --boot --unit dlm-server | grep panicked'
    repair three 'server remove'
    voters three 3
}

surroundings() {
    local scene
    for scene in library_is_updated removal_is_refused resource_agent_meets_trouble host_with_several_sessions_dies \
        last_host_stays_off data_goes_back_to_a_snapshot; do
        step "${scene//_/ }"
        $scene
        share one two three
    done
}
