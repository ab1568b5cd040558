name: CI

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # .ci/run expects Debian 12 and root. The tests mount, attach loop devices and create cgroups.
    # /tmp is a volume because the container's overlayfs cannot be the upper layer of another.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --cgroupns=host
      volumes: [/tmp, "/dev:/dev"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - id: go
        run: echo "version=$(go env GOVERSION)" >>"$GITHUB_OUTPUT"
      # containerd and gVisor take five minutes to compile.
      - uses: actions/cache@v5
        with:
          path: ~/.cache/node-mounts/runtimes-*
          key: runtimes-${{ steps.go.outputs.version }}-${{ hashFiles('tools/runtimes', 'tools/assets.txt') }}
      # It is saved only when a dependency or the compiler's flags change: our own packages compile quickly.
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/go-build
            /go/pkg/mod
          key: go-${{ steps.go.outputs.version }}-${{ hashFiles('**/go.sum', '.ci/run') }}
      - run: .ci/run
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: logs-ci
          path: bin/logs
          retention-days: 14

  race:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --cgroupns=host
      volumes: [/tmp, "/dev:/dev"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: |
          git config --global --add safe.directory "$PWD"
          .ci/run packages
      - run: make race-quick
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: logs-race
          path: bin/logs
          retention-days: 14

  cross:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      - run: make cross

  share:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-15, windows-2025]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      - run: go test ./internal/bridge/share ./internal/bridge/wire
        env:
          CGO_ENABLED: "0"
