# The suites that take too long for every change: all tests with fixed seeds, and a search with new seeds.
name: Long suites

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: long-suites-${{ github.ref }}

jobs:
  suite:
    name: ${{ matrix.command }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - command: make test-all
            timeout-minutes: 240
            # Only this suite starts containers of its own, which an unprivileged container cannot do.
            container-options: --privileged
          - command: make explore MINUTES=30
            timeout-minutes: 90
            container-options: ""
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.timeout-minutes }}
    container:
      image: debian:12
      # Tests kill process trees, so an init process must reap the orphans. Chromium needs the shared memory.
      options: --init --shm-size=2g ${{ matrix.container-options }}
    steps:
      # Without Git, the checkout would be an archive with no history.
      - name: Install Git
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends ca-certificates git
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0  # The compatibility tests build earlier releases from their commits.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/install all
      - run: ${{ matrix.command }}
