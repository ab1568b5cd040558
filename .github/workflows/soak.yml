name: Soak

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: echo "names=$(tools/soak parts | jq -cR 'split(" ")')" >>"$GITHUB_OUTPUT"

  soak:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # As in ci.yml, whose containerd and gVisor it uses.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --cgroupns=host
      volumes: [/tmp, "/dev:/dev"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the upgrade starts from an earlier commit
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - id: go
        run: echo "version=$(go env GOVERSION)" >>"$GITHUB_OUTPUT"
      - uses: actions/cache/restore@v5
        with:
          path: ~/.cache/node-mounts/runtimes-*
          key: runtimes-${{ steps.go.outputs.version }}-${{ hashFiles('tools/runtimes', 'tools/assets.txt') }}
      - run: |
          git config --global --add safe.directory "$PWD"
          .ci/run packages
      - run: make "soak-$PART"
        env:
          PART: ${{ matrix.part }}
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: logs-${{ matrix.part }}
          path: bin/logs
          retention-days: 14
