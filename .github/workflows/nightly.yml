name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: long tests
            target: test-long
          - name: planted bugs
            target: sim NAME=bugs
          - name: simulation seeds
            target: sim NAME=seeds
          - name: model-based test
            target: model
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests of stored formats run earlier commits
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      # Without it, the test of PgBouncer is skipped.
      - if: matrix.target == 'test-long'
        run: sudo apt-get update -qq && sudo apt-get install -y -qq pgbouncer
      # As root: the tests mount file systems and make namespaces.
      - run: sudo make $TARGET "PYTHON=$(command -v python)"
        env:
          TARGET: ${{ matrix.target }}
