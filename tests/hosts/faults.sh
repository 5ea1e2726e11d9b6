# shellcheck shell=bash disable=SC2016,SC2154 # the hosts' shells expand single quotes; tests/hosts/run sets variables
# The part of tests/hosts/run in which disks, threads and connections fail, and no data is lost. It builds on recovery.sh.

keys=/etc/glockwork/cluster
# A thread that waits in one of these calls panics if it fails.
polls='/^epoll_p?wait'

pid_of() { on "$1" "systemctl show --value --property MainPID $2"; }
address_of() { echo "$subnet.${number[$1]}:7170"; }

# Waits until the unit $2 on the host $1 has logged $3 during this procedure.
logs() { await "$1" "journalctl --unit $2 --since @$began | grep -- '$3'"; }
exits_with_1() { logs "$1" "$2" 'code=exited, status=1/'; }

# On the host $1, makes system calls of the unit $2's threads with the name $3 wait or fail, as strace's $4 says.
afflict() {
    # The units' filters would kill a process for the invalid call that strace puts in place of a failed one.
    local threads fault=${4/:error=/:syscall=getpid:error=}
    threads=$(on "$1" "grep -lx '$3' /proc/$(pid_of "$1" "$2")/task/*/comm | cut -d/ -f5 | paste -sd,")
    on "$1" "rm -f /run/trace; systemd-run --quiet --collect --unit injected-fault --property KillSignal=KILL \
        --property StandardError=file:/run/trace strace --attach $threads --trace '${4%%:*}' --inject '$fault'"
    await "$1" 'grep attached /run/trace'
}
end_fault() { on "$1" 'systemctl stop injected-fault 2>/dev/null || [ $? = 5 ]'; }

disk_refuses() {
    local fault
    for fault in 'pwrite64:error=ENOSPC no space is left in /var/lib/glockwork' \
        'fdatasync:error=EIO:when=1 /var/lib/glockwork: Input/output error'; do
        began=$EPOCHREALTIME
        afflict "$1" dlm-server disk "${fault%% *}"
        held "$1"
        logs "$1" dlm-server "${fault#* }"
        exits_with_1 "$1" dlm-server
        end_fault "$1"
        await "$1" "dlm health $(address_of "$1")"
    done
}

disk_lags() {
    afflict "$1" dlm-server disk fdatasync:delay_enter=3s
    held "$1" "$2"
    logs "$1" dlm-server 'does not keep up'
    end_fault "$1"
    logs "$1" dlm-server 'has caught up'
}

most_disks_hang() {
    local host
    for host in "$1" three; do afflict "$host" dlm-server disk fdatasync:delay_enter=1000s; done
    on "$1" 'if timeout --signal KILL 8 dlm lock free -- true; then false; fi'
    for host in "$1" three; do logs "$host" dlm-server 'has not responded for 4 s'; done
    on "$1" "flock /srv/data/$1 true; flock -n -E 9 /srv/data/image false || [ \$? = 9 ]"
    for host in "$1" three; do end_fault "$host"; done
}

disk_hangs() {
    afflict "$1" dlm-server disk fdatasync:delay_enter=1000s
    held "$1" "$2"
    sleep 270
    held "$1"
    logs "$1" dlm-server '/var/lib/glockwork.*has not responded for 300 s'
    # strace keeps a thread that it delays from ending.
    end_fault "$1"
    exits_with_1 "$1" dlm-server
}

power_fails() {
    power_cut "$1"
    power_on "$1"
    await "$1" 'cat /srv/data/image'
}

links_are_cut() {
    local own host
    own=$(server_of "$1")
    for host in "$2" three; do on "$1" "dlm fault partition $own,$(server_of "$host")"; done
    logs "$1" dlm-server 'no contact with a leader'
    logs "$1" dlm-server "$(address_of three)"
    on "$1" 'dlm fault list | grep -w cut; dlm fault heal'
}

server_stalls() {
    afflict "$1" dlm-server dlm-server "$polls:delay_enter=1000s"
    logs "$1" dlm-server 'loop has stalled for 1. s'
    end_fault "$1"
    exits_with_1 "$1" dlm-server
}

server_thread_fails() {
    afflict "$1" dlm-server dlm-server "$polls:error=EBADF"
    logs "$1" dlm-server panicked
    exits_with_1 "$1" dlm-server
    end_fault "$1"
}

# Votes reach the disks only after the next election has begun.
elections_time_out() {
    local host term='(dlm status || :) | grep -o "term [0-9]*" | cut -d" " -f2' before
    lead "$2"
    before=$(on "$1" "$term")
    for host in "$1" three; do afflict "$host" dlm-server disk fdatasync:delay_enter=2s; done
    on "$2" 'systemctl stop dlm-server'
    await "$1" "(dlm status || :) | grep 'no leader; term' && ((\$($term) > $before + 3))"
    await three '! systemctl is-active lock'
    for host in "$1" three; do end_fault "$host"; done
    on "$2" 'systemctl start dlm-server'
    voters "$1" 3
    hold_lock
}

node_thread_fails() {
    local health='printf "GET /health HTTP/1.0\r\n\r\n" | nc 127.0.0.1 9171 | grep'
    on "$1" 'fs-node add -o http-listen=127.0.0.1:9171 /dev/mapper/shared /srv/data' >/dev/null
    on "$1" "systemctl restart $mount_unit; echo old >/srv/data/$1; sync /srv/data/$1"
    afflict "$1" "$mount_unit" '.*' pwritev:delay_enter=1000s
    on "$1" "systemd-run --quiet --collect --unit stalled sh -c 'echo $began >/srv/data/$1'"
    logs "$1" "$mount_unit" 'stalled: the node has been .* for 3. s'
    on "$1" "$health stalled"
    end_fault "$1"
    logs "$1" "$mount_unit" 'the stall is over'
    await "$1" "$health '200 OK' && ! systemctl is-active stalled"
    on "$1" "sync /srv/data/$1"

    afflict "$1" "$mount_unit" locks "$polls:error=EBADF"
    logs "$1" "$mount_unit" 'has panicked'
    exits_with_1 "$1" "$mount_unit"
    end_fault "$1"
    on "$2" "grep -x $began /srv/data/$1"
    await "$1" 'cat /srv/data/image'
}

client_thread_fails() {
    local fault
    for fault in error=EBADF delay_enter=1000s; do
        on "$1" 'rm -f /run/held; systemd-run --quiet --collect --unit other --property KillMode=process \
            dlm lock other -- sh -c ">/run/held; exec sleep 2d"'
        await "$1" '[ -e /run/held ]'
        afflict "$1" other '.*' "$polls:$fault"
        on "$1" 'dlm lock other -- sh -c "! pgrep -fx \"sleep 2d\""'
        end_fault "$1"
        await "$1" '! systemctl is-active other'
    done
}

# Signs the key of the host $1 with the authority $2 for $3 seconds, into the file $4. `openssl x509` counts only days.
sign() {
    on "$1" "cd \$(mktemp -d); touch index
        printf '%s\n' '[it]' database=index serial=serial default_md=default copy_extensions=copy policy=any \
            '[any]' CN=supplied >conf
        openssl x509 -x509toreq -in $keys/host.pem -key $keys/host.key -copy_extensions copy -out request \
            -ext subjectAltName,extendedKeyUsage
        openssl ca -batch -notext -config conf -name it -rand_serial -outdir . -cert $2 -keyfile $2 -in request -out new \
            -enddate \$(date -ud '$3 seconds' +%y%m%d%H%M%SZ) 2>said || cat said
        cat new >$4"
}

certificate_is_wrong() {
    local ask own
    ask="GLOCKWORK_CONFIG=/dev/null dlm status --endpoints $(address_of "$1") --tls-key $keys/host.key --tls-ca"
    own="$ask $keys/authorities.pem --tls-cert"
    on "$1" "openssl req -x509 -newkey ed25519 -noenc -subj /CN=foreign -keyout - 2>/dev/null >/run/foreign.pem"
    sign "$1" /run/foreign.pem 3600 /run/unknown.pem
    refused "$1" 'refuses our certificate, which comes from an unknown' "$own /run/unknown.pem"
    logs "$1" dlm-server "$subnet.${number[$1]}.*caller.s certificate comes from an unknown"
    refused "$1" 'its certificate comes from an unknown authority' "$ask /run/foreign.pem --tls-cert $keys/host.pem"
    refused "$1" 'is for another host' "dlm status --endpoints $run-$1:7170"
    on "$1" "$own $keys/host.pem" >/dev/null

    # A server would not load a certificate that has already expired.
    on "$1" 'systemctl stop glockwork-host'
    sign "$1" $keys/authority.key 15 $keys/host.pem
    await "$2" "(dlm status --endpoints $(address_of "$1") || :) 2>&1 | grep 'its certificate has expired'"
    refused "$1" 'refuses our certificate, which has expired' 'dlm status'
    on "$1" 'systemctl restart glockwork-host'
    await "$2" "dlm status --endpoints $(address_of "$1")"
}

port_is_wrong() {
    refused "$1" 'an ssh port' 'dlm status --endpoints 127.0.0.1:22'
    on "$1" 'systemd-run --quiet --collect --unit plain dlm-server --listen 127.0.0.1:7999'
    await "$1" 'GLOCKWORK_CONFIG=/dev/null dlm status --endpoints 127.0.0.1:7999'
    refused "$1" 'it speaks plain text' 'dlm status --endpoints 127.0.0.1:7999'
    on "$1" 'systemctl stop plain'
}

server_is_full() {
    local limit preface='PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0'
    # Root in a container may not change another user's limits.
    limit="runuser -u glockwork -- prlimit --pid $(pid_of "$1" dlm-server) --nofile"
    on "$1" "$limit=72:"
    on "$1" "systemd-run --quiet --collect --unit crowd bash -c 'for _ in {1..10}; do
        (printf \"$preface\"; sleep 1d) | openssl s_client -alpn h2 -cert $keys/host.pem -key $keys/host.key \
            $(address_of "$1") &>/dev/null & sleep 0.2; done; wait'"
    await "$1" "(dlm health $(address_of "$1") || :) 2>&1 | grep 'it is full'"
    logs "$1" dlm-server 'a limit of 72 open files'
    on "$1" "$limit=1024:; dlm health $(address_of "$1"); systemctl stop crowd"
}

faults() {
    local host
    for host in one two three; do on $host "sed -i '2i allow-faults = true' $settings"; done
    while_held disk_refuses disk_lags most_disks_hang power_fails links_are_cut elections_time_out \
        server_stalls {server,node,client}_thread_fails certificate_is_wrong port_is_wrong server_is_full disk_hangs
    release
}
