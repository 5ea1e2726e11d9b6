# shellcheck shell=bash disable=SC2016,SC2154 # the hosts' shells expand single quotes; tests/hosts/run sets variables
# The parts of tests/hosts/run that follow the manual's recipes for a healthy cluster.

# Waits until the query $1 returns exactly the lines from $2 on. A line has a series' alert and instance, or its value.
await_query() {
    local said deadline=$((SECONDS + 150))
    until said=$(curl --silent --fail --data-urlencode "query=$1" "http://$subnet.1:9090/api/v1/query" |
        jq -r '.data.result[] | [.metric.alertname // .value[1], .metric.instance // empty] | join(" ")' | sort) &&
        [ "$said" = "$(printf '%s\n' "${@:2}")" ]; do
        ((SECONDS < deadline)) || { printf '%s returns:\n%s\n' "$1" "$said" >&2; false; }
        sleep 1
    done
}

lengthen_all_leases() {
    local host
    for host in one two three; do
        lengthen_leases $host
        voters $host 3
    done
}

monitoring() {
    local host lines firing='ALERTS{alertstate="firing"}' three=$subnet.${number[three]}
    lines=$(block docs/monitoring.md metrics-listen | sed 's/^one# //')
    lengthen_all_leases
    for host in one two three; do
        on $host "${lines//10.0.0.1/$subnet.${number[$host]}}"
        healthy $host '3 hosts, 1 volume'
    done
    mkdir "$work/prometheus"
    block docs/monitoring.md scrape_configs | sed "s/10\.0\.0\./$subnet.1/g" >"$work/prometheus/prometheus.yml"
    on one 'cat /usr/share/doc/glockwork-server/examples/alerts.yml' >"$work/prometheus/alerts.yml"
    env --chdir "$work/prometheus" prometheus --config.file prometheus.yml --storage.tsdb.path data \
        --web.listen-address "$subnet.1:9090" --log.level error &
    await_query 'sum(up)' 6
    await_query 'count(glockwork_node_mount_failed == 0)' 3
    await_query ALERTS

    step "the alerts report a dead host, and end once it is back"
    share three one two
    power_cut three
    want_file one
    await_query "$firing unless ALERTS{alertname=\"LinkTrouble\"}" FenceFails "NodeDown $three:7191" "ServerDown $three:9171"
    on one 'dlm fence confirm three'
    power_on three
    share three one two
    # These three alerts report an event, and last for five minutes.
    await_query "$firing" NodeLosesData "NodeRestarted $three:7191" "ServerRestarted $three:9171"
    kill $!
}

quotas() {
    local user='setpriv --reuid 1000 --regid 1000 --clear-groups'
    on one "install -d -o 1000 /srv/data/user; $user sh -c 'head -c 8M /dev/zero >/srv/data/user/earlier'"
    follow docs/volumes.md quotacheck
    share one two three
    on two 'dlm node set-quota two --user 1000 --limit 10m'
    refused three 'quota exceeded' "$user sh -c 'head -c 4M /dev/zero >/srv/data/user/later'"
    on one 'rm -r /srv/data/user'
}

# Adds the hosts four, five and six, and removes them again.
sixth() {
    local host
    for host in four five six; do new_host $host; done
    lengthen_all_leases
    for host in four five; do
        on $host 'apt install ./glockwork-*.deb' >/dev/null 2>&1
        lengthen_leases $host
        join_through one $host
        on $host 'fs-node add /dev/mapper/shared /srv/data'
    done
    follow docs/hosts.md add-journals
    share six one two three four five
    healthy six '6 hosts, 1 volume'
    voters six 5
    for host in six five four; do
        on one "dlm cluster remove $host"
        await $host '[ ! -e /etc/glockwork/cluster ]'
        docker rm --force "$run-$host" >/dev/null
    done
    healthy one '3 hosts, 1 volume'
}
