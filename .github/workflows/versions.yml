# The quick tests at both ends of the versions that pyproject.toml allows. Every other run uses the locked versions.
# A second job checks that the supported Pythons still need no compiler.
name: Versions

on:
  schedule:
    - cron: "43 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  quick-tests:
    name: ${{ matrix.versions }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - versions: newest
            python: "3.x"
          - versions: lowest
            python: "3.14"
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
          check-latest: true
      - run: make test-versions VERSIONS=${{ matrix.versions }} PYTHON=python

  wheels:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make check-wheels
