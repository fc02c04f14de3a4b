name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 40 # the run takes at most 22 minutes on two cores
    container:
      # `.ci/run` installs Debian's packages as root; Ubuntu has Chromium only as a snap.
      image: python:3.14-trixie
      # The lab creates network namespaces and mounts. Tests kill nodes, and an init process must reap their children.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: pip install uv # It provides the current Python.
      - run: .ci/run

  # `.ci/run` has only Wine and a stand-in for these systems.
  platform:
    strategy:
      fail-fast: false
      matrix:
        runner: [windows-latest, macos-latest] # The Mac has Apple silicon.
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      # Editable, because `python -m pytest` imports the checkout's `ariacluster` in any case.
      - run: python -m pip install --constraint requirements.lock --editable . pytest pytest-asyncio pytest-timeout
      - run: python -m pytest --confcutdir tests/contract/host tests/contract/host
      - run: python -m pytest --confcutdir tests/contract/platforms tests/contract/platforms
        if: ${{ !cancelled() }}
      - name: Install and remove the service
        if: ${{ !cancelled() }}
        shell: bash # It stops at the first command that fails.
        run: |
          ariacluster service install --no-mdns --no-dht
          ariacluster service install --slots 2
          ariacluster doctor
          ariacluster service remove
