# shellcheck shell=bash
# Makes the script that sources it end with a count of the tests that have skipped themselves, by what they lacked.

# Test runners hide what a passing test prints, so the tests add their notices to this file.
GLOCKWORK_SKIPPED=$(mktemp)
export GLOCKWORK_SKIPPED

count_skipped() {
    # A notice reads: SKIPPED TEST: FEATURE is missing: REASON
    sort -u "$GLOCKWORK_SKIPPED" | awk '
        { tests += !seen[$2]++; lacks[$3]++; feature = $3; sub(/^[^ ]+ [^ ]+ [^ ]+ is missing: /, ""); why[feature] = $0 }
        END {
            printf "\nTests that were skipped, in whole or in part: %d\n", tests
            for (feature in lacks) printf "%6d for lack of %s: %s\n", lacks[feature], feature, why[feature]
        }'
    rm -f "$GLOCKWORK_SKIPPED"
}
trap count_skipped EXIT
