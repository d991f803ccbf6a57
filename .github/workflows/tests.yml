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
    # The tests need Debian's packages, and they mount file systems and make namespaces.
    container:
      image: debian:12
      options: --privileged --init --volume /tmp --volume /var/tmp
    steps:
      - run: apt-get update -qq && apt-get install -y -qq git ca-certificates && git config --global safe.directory '*'
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests of stored formats run earlier commits
      - name: Linters and tests
        run: .ci/run
      - name: Install the wheel and start a cluster
        run: .venv/bin/python -m pytest -m '' tests/cluster/test_installed.py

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
