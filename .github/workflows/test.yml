name: Test

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  PYTHON: python
  # The weekly run also restores the vault of each integration test, and compares the result with the server.
  RECOVERY: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '--check-recovery' || '' }}

jobs:
  make:
    name: make ${{ matrix.target }} (${{ matrix.python }})
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11"]
        target:
          - lint
          - demo test
          - test-slow
          - integration-core
          - deployed
          - console-check site integration-extended
          - conformance conformance-readers
          - sim START=13 SEEDS=48
          - upgrades
          - dist
          - bench SHORT=1 ONLY=all
        include:
          - {python: "3.12", target: demo test}
          - {python: "3.13", target: demo test}
          - {python: "3.14", target: demo}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the releases are installed from history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: deploy/constraints.txt
      - if: contains(matrix.target, 'integration') || matrix.target == 'upgrades'
        uses: actions/setup-node@v5
        with:
          node-version: 20
      - if: contains(matrix.target, 'integration') || matrix.target == 'upgrades'
        name: Install the programs that integration tests start
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends caddy jq nginx prometheus prometheus-alertmanager
      - name: Permit `unshare`, which gives tests their own disks and networks
        run: |
          sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
          unshare -rnm true
      - run: make ${{ matrix.target }}
      - if: matrix.target == 'dist'
        uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/

  macos:
    name: make demo test (macOS)
    runs-on: macos-15 # google-re2 has no wheel for 14
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
          cache: pip
          cache-dependency-path: deploy/constraints.txt
      - run: make demo test

  conformance-upstream:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/checkout@v5
        with:
          repository: rethinkdb/rethinkdb
          ref: 8de19b3542e9713331d4cbf62cab5b9c25aa8744
          sparse-checkout: test/rql_test/src
          path: build/rethinkdb
      - uses: actions/checkout@v5
        with:
          repository: etcd-io/raft
          ref: cdfbeed3149e6dd1c7881853d8ed5993ffcd6be2
          path: build/raft
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: make conformance-upstream RETHINKDB_SOURCE=build/rethinkdb RAFT_SOURCE=build/raft

  # A library's new release must not block a pull request.
  test-newest:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: make test-newest
