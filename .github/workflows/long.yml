# Runs each part of .ci/long on a machine of its own, because together they exceed a job's six hours.
name: Long checks

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-latest
    outputs:
      all: ${{ steps.list.outputs.all }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: echo "all=$(.ci/long --list | jq --raw-input . | jq --slurp --compact-output .)" >>"$GITHUB_OUTPUT"

  run:
    needs: parts
    runs-on: ubuntu-latest
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.all) }}
    # The checks use Debian 12's packages, and start containers beside this one. Those mount its temporary files, so
    # /tmp must be the host's. A job's own `container` cannot share the host's network.
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: |
          docker run --rm --init --privileged --network host --cgroupns host --env PART \
              --volume /dev:/dev --volume /tmp:/tmp --volume /var/run/docker.sock:/var/run/docker.sock \
              --volume "$PWD:$PWD" --workdir "$PWD" rust:1-bookworm bash -ec '
                  apt-get update && apt-get install -y --no-install-recommends docker.io docker-compose
                  git config --global --add safe.directory "$PWD"
                  .ci/long "$PART"'
        env:
          PART: ${{ matrix.part }}
