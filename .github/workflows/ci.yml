# The gate for each change. At night the long run with all stages, and a hunt with fresh seeds.
# The scripts install what they need.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch: # starts the nightly runs by hand

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false # a fault that the hunt finds says nothing of the commit's other tests
      matrix:
        run: ${{ fromJSON((github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '["long", "fresh"]' || '["gate"]') }}
    # The scripts install Debian's packages, and some tests make namespaces, which needs privileges.
    container:
      image: python:3.14-bookworm
      options: --privileged --init --shm-size=4g
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests of upgrades build earlier commits
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2 # for the programs of the stages `phones` and `rivals`
        if: matrix.run == 'long'
      - uses: astral-sh/setup-uv@v7
        if: matrix.run == 'long'
      - name: Python for the stage `newest`
        if: matrix.run == 'long'
        run: UV_PYTHON_BIN_DIR=/usr/local/bin uv python install 3.15
      - name: Gate
        if: matrix.run == 'gate'
        timeout-minutes: 40
        run: .ci/run
      - name: Long run
        if: matrix.run == 'long'
        run: .ci/long everything
      - name: Fresh seeds
        if: matrix.run == 'fresh'
        run: make test-fresh
