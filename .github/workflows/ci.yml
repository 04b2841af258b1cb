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
      - run: .ci/run lint

  checks:
    needs: lint
    uses: ./.github/workflows/on-debian.yml
    with:
      command: .ci/run checks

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
