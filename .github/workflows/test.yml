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

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        target:
          - demo test
          - check
          - test-all IN=conformance-readers
          - test-all IN=simulation
          - test-all IN=upgrades
          - test-all IN=packages
          # These skip the tests that need RethinkDB or root, which the gate would not accept.
          - explore IN=seeds
          - console explore IN=faults ARGS='--rounds 3 -m "extended and not alone"'
          - explore IN=faults ARGS='--rounds 3 --deployed'
          - bench SHORT=1 ONLY=all
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the releases are installed from history
          persist-credentials: false
      - uses: actions/setup-python@v6 # for the client. The next one becomes `python`
        with:
          python-version: "3.15"
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: deploy/constraints.txt
      - if: ${{ !startsWith(matrix.target, 'demo') }}
        uses: actions/setup-node@v5
        with:
          node-version: 26
      - if: ${{ !startsWith(matrix.target, 'demo') }}
        name: Install the programs that integration tests start
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends caddy haproxy jq libnss3-tools nginx prometheus prometheus-alertmanager
      - name: Permit `unshare`, which gives tests their own disks and networks
        run: |
          sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
          unshare -rnm true
      - run: make ${{ matrix.target }}
      - if: matrix.target == 'test-all IN=packages'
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
          python-version-file: .python-version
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
          python-version-file: .python-version
      - run: make explore IN=upstream RETHINKDB_SOURCE=build/rethinkdb RAFT_SOURCE=build/raft

  # A library's new release must not block a pull request, and the other search repeats what it has run.
  weekly:
    strategy:
      fail-fast: false
      matrix:
        search: [newest, "faults ARGS='--rounds 3 --check-recovery'"]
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
          python-version-file: .python-version
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: make explore IN=${{ matrix.search }}
