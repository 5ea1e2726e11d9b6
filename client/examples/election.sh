#!/bin/sh
# Usage: election.sh ADDRESS COMMAND...
address=$1
shift
while true; do
    dlm campaign db "$address" -- "$@"
    sleep 1
done
