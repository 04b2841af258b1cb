# The checks that every change must pass. They are defined in .ci/run, which also runs outside GitHub.
name: CI

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:  # For a tag, release.yml calls it.

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: .ci/run lint

  # The other jobs run these tests only under imitation. Once this job has passed, remove `continue-on-error`,
  # and update README.md, docs/install.md and docs/reference/tested.md, which say that no real Mac was used.
  macos:
    needs: lint
    runs-on: macos-15
    continue-on-error: true
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make demo
      - run: make .venv/.installed-test
      - run: .venv/bin/python -m pytest --noconftest tests/e2e/laptops/test_macos.py

  tests:
    needs: lint
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6]
    uses: ./.github/workflows/on-debian.yml
    with:
      command: .ci/run ${{ matrix.shard }}/6
      save-results-as: shard-${{ matrix.shard }}
