# The gate for each change, and the long run at night. Both scripts install what they need.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch: # starts the long run by hand

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # The scripts install Debian's packages, and some tests make namespaces, which needs privileges.
    container:
      image: python:3.11-bookworm
      options: --privileged --init --shm-size=4g
    env:
      LONG: ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests of upgrades build earlier commits
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2 # for the programs of the stages `phones` and `rivals`
        if: env.LONG == 'true'
      - name: Gate
        if: env.LONG == 'false'
        timeout-minutes: 40
        run: .ci/run
      - name: Long run
        if: env.LONG == 'true'
        run: .ci/long
