# shellcheck shell=bash disable=SC2154 # tests/hosts/run sets the variables
# The part of tests/hosts/run that follows "A host has died" in docs/troubleshooting.md, and compares the output.

# Replaces what differs between runs: numbers and the widths of columns.
normalized() { sed -E 's/[0-9]+/N/g; s/ +/ /g; s/^ //'; }

# Runs the command of the first block in docs/troubleshooting.md that has the words $1, until it prints each line of
# the block. Only `dlm status` is repeated, because the cluster takes a moment to notice a change.
prints_as_documented() {
    local lines command said missing deadline=$((SECONDS + 90))
    lines=$(block docs/troubleshooting.md "$1")
    command=$(head -n 1 <<<"$lines")
    echo "$command"
    while :; do
        said=$(on "${command%%#*}" "${command#*# }" 2>&1)
        missing=$(tail -n +2 <<<"$lines" | grep -vx … | normalized | grep -vxFf <(normalized <<<"$said") || :)
        [ "$missing" ] || return 0
        if [[ $command != *'dlm status' ]] || ((SECONDS > deadline)); then break; fi
        sleep 1
    done
    printf 'The output lacks these lines:\n%s\nIt is:\n%s\n' "$missing" "$said" >&2
    false
}

death() {
    on three 'echo draft >/srv/data/report; sync /srv/data/report /srv/data'
    power_cut three
    on one 'systemd-run --quiet --collect cat /srv/data/report'
    prints_as_documented 'next: boot three'
    prints_as_documented 'fs-node requests'
    prints_as_documented 'is fenced'
    prints_as_documented draft
    prints_as_documented 'next: start three'
    power_on three
    prints_as_documented HEALTHY
    share three one two
}
