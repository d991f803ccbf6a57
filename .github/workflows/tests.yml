name: tests

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests of stored formats run earlier commits
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.14
            3.11
      # As root: the tests mount file systems and make namespaces.
      - name: Linters and tests
        run: sudo env "PYTHON=$(command -v python)" "NEWEST_PYTHON=$(command -v python3.14)" .ci/run
      - name: Install the wheel and start a cluster
        run: sudo make test-long ARGS=tests/cluster/test_installed.py

  smoke:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Install the package and use both engines
        run: sudo make smoke "PYTHON=$(command -v python)"
