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
    # The tests need Debian's packages, and they mount file systems and make namespaces.
    container:
      image: debian:12
      options: --privileged --init --volume /tmp --volume /var/tmp
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: all tests
            target: test-all
          - name: ageing and other platforms
            target: test-nightly
          - name: random tests
            target: sim NAME=tests
          - name: planted bugs
            target: sim NAME=bugs
          - name: simulation seeds
            target: sim NAME=seeds
          - name: model-based test
            target: model
    steps:
      - run: apt-get update -qq && apt-get install -y -qq git ca-certificates && git config --global safe.directory '*'
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests of stored formats run earlier commits
      - run: .ci/install-tools
      - run: make $TARGET
        env:
          TARGET: ${{ matrix.target }}
