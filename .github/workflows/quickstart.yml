# The README's first run with nothing replaced: kind, the downloads and the public images. The soak has none of these.
name: Quickstart

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "43 4 * * 1" # what it downloads can change without a commit
  workflow_call:

permissions:
  contents: read

jobs:
  kind:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash # with pipefail
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Remove the runner's tools, so that the quickstart downloads them
        run: sudo rm -f /usr/{,local/}bin/{helm,kind,kubectl}
      - name: Run it twice, and compare its output with the README
        run: |
          example_output() { sed -n '/^working in /,/^exported /p' "$1" | grep .; }
          example_output README.md >"$RUNNER_TEMP/shown"
          for run in first second; do
            [ "$run" = first ] || docker stop node-mounts-quickstart-control-plane # as in a reboot
            make quickstart | tee "$RUNNER_TEMP/$run"
            example_output "$RUNNER_TEMP/$run" | diff "$RUNNER_TEMP/shown" -
          done
          test ! -e ~/.kube/config
      - name: Verify the node, and start a pool with user namespaces
        run: |
          export PATH="$PWD/bin:$PATH" KUBECONFIG="$PWD/kubeconfig"
          node-mounts verify --probe
          docker build --target root -t ghcr.io/datalayer/node-mounts-root:0.1.0 .
          kind load docker-image ghcr.io/datalayer/node-mounts-root:0.1.0 --name node-mounts-quickstart
          helm upgrade node-mounts charts/node-mounts -n node-mounts-system --reset-then-reuse-values \
            --set-json 'services.coding-agent.pools.any-image={"root": true, "image": "ghcr.io/datalayer/node-mounts-root:0.1.0", "reserve": 0}'
          kubectl -n datalayer-runtimes wait --for=jsonpath='{.status.readyReplicas}'=3 --timeout=10m sandboxwarmpool/any-image
      - run: make quickstart-clean
