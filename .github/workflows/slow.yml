# The tests that CI leaves out. CONTRIBUTING.md says when to run them by hand.
name: Slow tests

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container: # see ci.yml for the reasons
      image: python:3.14-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Some tests clone the checkout, which git refuses while it belongs to the runner's user.
      - run: chown -R root:root .
      - run: pip install uv # It provides the newest Python.
      - run: apt-get update && apt-get install -y --no-install-recommends docker.io docker-cli docker-compose iptables mmdebstrap
      - run: scripts/test --slow
        env:
          TEST_DOCKER: "1" # fail instead of skipping
