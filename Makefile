# One command for each thing a developer or newcomer does. Needs Python 3.11 or newer and make, nothing else:
# `make demo` and `make test` build the environment in .venv from the locked requirements first.

SHELL := /bin/sh
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
LOCK := requirements/dev.txt
DIRECTORY ?=
MINUTES ?= 5
SEED ?=
SERVICES ?= embedded
SEEDS ?= 2000
ARGUMENTS ?=
# A file stays on one worker, because its tests may share servers. The hash seed fixes the order of sets.
PYTEST := PYTHONHASHSEED=0 $(BIN)/python -m pytest -q --dist loadfile --no-loadscope-reorder
QUICK_FOLDERS := tests/unit tests/property tests/golden tests/simulation tests/house tests/released tests/integration
BENCHMARKS := device functions mqtt_broker mapping table_files lake_speed queries lake_store log_beside_kafka devices end_to_end guarantee

# A terminal, a home directory or somebody's own pip settings are not relied on.
export PIP_DISABLE_PIP_VERSION_CHECK := 1
export PIP_NO_INPUT := 1
export PIP_USER := 0
export PYTHONNOUSERSITE := 1
unexport PYTHONPATH PYTHONHOME
# The tests start thousands of processes; without its cache each would compile all of Edgewater anew.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help install demo test test-stories test-crash-points test-released test-all chaos simulate fuzz lint format types imports audit build light-install bench reference lock clean

help:  ## this list
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## */\1\t/' | expand -t 20

install: $(STAMP)  ## the environment in .venv

# Runs again only when the lock or pyproject.toml changed (or an earlier run broke off). The lock names everything, so pip
# is not asked to resolve (--no-deps): it would look beyond the lock for `pwdlib[argon2]` once a newer one is published.
# The system's Python comes first: distributions build it with profiles, and it is up to half as fast again as one that
# was compiled without.
$(STAMP): $(LOCK) pyproject.toml
	@set -eu; \
	python=""; bare=""; \
	for candidate in $${PYTHON:-/usr/bin/python3 python3 python3.14 python3.13 python3.12 python3.11 python}; do \
	  if ! "$$candidate" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then continue; fi; \
	  if "$$candidate" -c 'import venv, ensurepip' 2>/dev/null; then python="$$candidate"; break; fi; \
	  bare="$${bare:-$$candidate}"; \
	done; \
	if [ -z "$$python$$bare" ]; then \
	  echo "Edgewater needs Python 3.11 or newer, found none; on Debian or Ubuntu: apt-get install python3 python3-venv," >&2; \
	  echo "or name one: make PYTHON=/path/to/python3.12 ..." >&2; exit 1; \
	fi; \
	if [ -z "$$python" ]; then \
	  package=$$("$$bare" -c 'import sys; print("python%d.%d-venv" % sys.version_info[:2])'); \
	  echo "The part of Python that makes environments (venv with ensurepip) is missing; on Debian or Ubuntu:" >&2; \
	  echo "    apt-get install python3-venv     (or $$package)" >&2; exit 1; \
	fi; \
	if ! $(BIN)/python -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then \
	  rm -rf $(VENV); "$$python" -m venv $(VENV); \
	fi; \
	echo "installing the locked requirements into $(VENV) (once; about a minute)"; \
	$(BIN)/python -m pip install --quiet --no-deps --require-hashes -r $(LOCK); \
	$(BIN)/python -m pip install --quiet --no-deps --no-build-isolation --editable .; \
	touch $(STAMP)

demo: $(STAMP)  ## the whole path on this machine: readings of this computer, into a lake, in a minute
	@$(BIN)/edgewater demo

test: $(STAMP)  ## the quick tests, with fixed seeds; needs only Python and takes about two minutes
	@EDGEWATER_REQUIRE=embedded $(PYTEST) -n 3 -m "not (slow or long or real)" $(ARGUMENTS) $(QUICK_FOLDERS)

test-stories: $(STAMP)  ## one story for each feature, on real Mosquitto, Kafka, S3, PostgreSQL and Chromium; and the slow tests
	@$(BIN)/python -m tools.prepare_kafka
	@$(PYTEST) -n 3 -x -m "story or slow" $(ARGUMENTS) tests

test-crash-points: $(STAMP)  ## kill -9 at the core crash points, from the spool to the lake
	@$(PYTEST) -x -m core $(ARGUMENTS) tests/faults/test_crash_points.py

test-released: $(STAMP)  ## the data and processes of earlier releases, where `make test` leaves them out
	@$(PYTEST) -n 2 -x -m "long or real" $(ARGUMENTS) tests/released

test-all: $(STAMP)  ## every suite, with a new seed (or SEED=s); needs the programs that .ci/install installs
	@$(if $(SEED),EDGEWATER_SEED=$(SEED)) $(BIN)/python -m tools.run_suites

chaos: $(STAMP)  ## random faults for MINUTES=n with SEED=s on SERVICES=embedded or real, held against the ledgers
	@$(BIN)/python -m tests.faults.story --minutes "$(MINUTES)" --services "$(SERVICES)" $(if $(SEED),--seed "$(SEED)")

fuzz: $(STAMP)  ## damaged inputs for everything that reads, MINUTES=n from SEED=s on; see docs/internals/tests.md
	@$(BIN)/python -m tests.fuzz --minutes "$(MINUTES)" $(if $(SEED),--seed "$(SEED)")

lint: $(STAMP)  ## ruff: rules and format
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .

format: $(STAMP)  ## ruff: mend what it can, and format
	@$(BIN)/ruff check --fix .
	@$(BIN)/ruff format .

types: $(STAMP)  ## mypy --strict
	@$(BIN)/mypy

imports: $(STAMP)  ## import rules between the rooms
	@$(BIN)/lint-imports --no-cache
	@$(BIN)/python -m pytest -q tests/house/test_imports.py

audit: $(STAMP)  ## the lock, its licences and known vulnerabilities; REQUIRE=1 fails when nobody answers for those
	@$(BIN)/python -m tools.supply_chain audit $(if $(REQUIRE),--require)

build: $(STAMP)  ## wheel, source distribution, bills of materials and licences in dist/
	@rm -rf dist
	@$(BIN)/python -m build --no-isolation --outdir dist .
	@$(BIN)/python -m tools.supply_chain bill dist

light-install: $(STAMP)  ## the wheel alone on a device: size, memory, no cloud library
	@$(BIN)/python -m tools.light_install

bench: $(STAMP)  ## the figures of the documentation, in about 14 minutes; see benchmarks/
	@for name in $(BENCHMARKS); do echo "== $$name"; $(BIN)/python "benchmarks/$$name.py" || exit 1; done

reference: $(STAMP)  ## docs/reference/ anew, after a change of settings, commands or columns
	@$(BIN)/python -m tools.reference

simulate: $(STAMP)  ## SEEDS=n seeds of the whole flow from SEED=s on, in one process; see docs/internals/tests.md
	@$(BIN)/python -m tests.simulation.flow --seeds $(SEEDS) --first $(or $(SEED),0)

lock:  ## requirements/dev.txt after a change of pyproject.toml, other versions kept (UPGRADE=1: all newest; fetches uv)
	@set -eu; mkdir -p .cache; [ -x .cache/lock/bin/uv ] || { python3 -m venv .cache/lock; .cache/lock/bin/pip install --quiet uv; }; \
	cp $(LOCK) .cache/dev.txt; \
	.cache/lock/bin/uv pip compile pyproject.toml --all-extras --group dev --universal --python-version 3.11 \
	    --generate-hashes --no-header --quiet $(if $(UPGRADE),--upgrade) --output-file .cache/dev.txt >/dev/null; \
	{ echo "# Written by \`make lock\` from pyproject.toml: everything a developer needs, pinned with hashes."; \
	  cat .cache/dev.txt; } > .cache/lock.txt; mv .cache/lock.txt $(LOCK)

clean:  ## remove what make and the tests have made
	rm -rf $(VENV) .cache build dist .pytest_cache .mypy_cache .ruff_cache .import_linter_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
