# Development tasks. Needs make and Python 3.11 or newer.
# `make TARGET ARGS="..."` passes ARGS to the target's command.

# Tried in order; the first that is recent enough creates the environment.
PYTHON ?= python3.11 python3
VENV ?= .venv
BIN := $(VENV)/bin
# Newer than the lock file if and only if all its packages are installed.
STAMP := $(VENV)/.installed
ARGS ?=
# The environment with the lowest versions that pyproject.toml allows.
LOWEST ?= build/lowest
# The regression seeds for `make sim`.
REGRESSIONS ?= tests/simulation/regressions.txt

# Print only errors.
PIP_OPTIONS := -qq --disable-pip-version-check
PYTEST := $(BIN)/python -m pytest
# For tests without Ray. More processes than this cost more to start than they save.
PARALLEL := -n auto --maxprocesses=4
# For tests that start a Ray; see tests/integration/conftest.py.
GROUPED := --dist loadgroup --no-loadscope-reorder
# HERE selects the tests that need no Node, browser or soak run. QUICK is the part for `make test`,
# and SLOW is the rest of what CI runs. No test is in both.
HERE := not node and not browser and not soak
QUICK := $(HERE) and not slow and not extra
SLOW := (slow or node or browser) and not extra and not soak
LOWEST_TESTS ?= $(HERE) and not extra
DECIDES := tests/unit tests/test_tidy.py tests/test_documents.py crdt presence_actors/core

# Otherwise each of the many subprocesses would compile the source again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.NOTPARALLEL:
.DELETE_ON_ERROR:
.PHONY: help venv demo test test-all check format lint types imports unit property simulation integration \
	slow-virtual slow-real node-packages test-node test-browser test-lowest test-newest coverage compiled soak mutants bench bench-gateway bench-store bench-storage bench-blocks bench-online bench-changes bench-pulse bench-zones bench-sim dist lock clean

help:  ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

venv: $(STAMP)  ## create .venv from requirements.lock; other targets do this when needed

# Creates an empty environment in the folder $(1).
define create
	@python=; for candidate in $(PYTHON); do \
	  if $$candidate -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then \
	    python=$$candidate; break; \
	  fi; \
	done; \
	if [ -z "$$python" ]; then \
	  echo "presence-actors needs Python 3.11 or newer, but found none among: $(PYTHON)." \
	    "Install one, or give its path: make venv PYTHON=/path/to/python3.11" >&2; \
	  exit 1; \
	fi; \
	echo "Creating $(1) from $<; the first time takes a minute or two."; \
	$$python -m venv $(1)
endef

$(STAMP): requirements.lock pyproject.toml
	$(call create,$(VENV))
	@$(BIN)/python -m pip install $(PIP_OPTIONS) --require-hashes -r requirements.lock
	@$(BIN)/python -m pip install $(PIP_OPTIONS) --no-deps --no-build-isolation -e .
	@touch $@

demo: $(STAMP)  ## run a live demo of two zones with simulated users (ARGS="--for 20s" sets a time limit)
	$(BIN)/presence demo $(ARGS)

# One process runs the stories on Ray, which mostly wait; two run the rest. A file stays in one
# process, so that its fixtures are built once.
test: $(STAMP)  ## run the quick tests (about two minutes); use before a commit
	@echo "Running the unit tests, the short scenarios, and some stories on one real cluster. make test-all adds:" \
	  "long scenarios, more seeds, each command and each fault on real Ray, stock clients, the browser, and mutants."
	$(PYTEST) -n 3 --dist loadfile --no-loadscope-reorder -m "$(QUICK)" $(ARGS)

slow-virtual: $(STAMP)  ## run the properties and scenarios that CI adds to make test
	$(PYTEST) $(PARALLEL) --dist worksteal -m "$(SLOW)" --ignore tests/integration $(ARGS)

slow-real: $(STAMP) node-packages  ## run the tests with real processes that CI adds to make test
	$(PYTEST) -n 3 $(GROUPED) -m "$(SLOW)" tests/integration $(ARGS)

test-all: unit property simulation integration sim mutants test-node test-browser  ## run all tests except the soak tests, with the seeds and variants that CI omits

check: format lint types imports  ## check formatting, lint, types and import rules

format: $(STAMP)
	$(BIN)/ruff format --check .

lint: $(STAMP)
	$(BIN)/ruff check .

types: $(STAMP)
	$(BIN)/mypy

imports: $(STAMP)
	$(BIN)/lint-imports

unit: $(STAMP)  ## run unit tests, doctests and checks of project conventions
	$(PYTEST) $(PARALLEL) $(DECIDES) $(ARGS)

property: $(STAMP)  ## run property-based tests
	$(PYTEST) $(PARALLEL) tests/property $(ARGS)

simulation: $(STAMP)  ## run scenarios under a virtual clock, and the model of tombstone collection
	$(PYTEST) $(PARALLEL) tests/simulation tests/model $(ARGS)

integration: $(STAMP)  ## run tests with real processes, sockets and Ray
	$(PYTEST) -n 3 $(GROUPED) -m "$(HERE)" tests/integration $(ARGS)

# Without npm the tests are skipped with a message.
node-packages:
	@if command -v npm >/dev/null; then \
	  for folder in tests/node js; do \
	    (cd $$folder && npm ci --loglevel=error --no-audit --no-fund) || exit 1; \
	  done; \
	else \
	  echo "npm was not found, so the stock clients cannot be installed: install Node.js 20" \
	    "or newer." >&2; \
	fi

test-node: $(STAMP) node-packages  ## test the JavaScript client and stock Phoenix clients against a real cluster
	$(PYTEST) -m node tests/integration/node $(ARGS)

# Without Chromium the tests are skipped with a message.
test-browser: $(STAMP)  ## test the web page in headless Chromium during a real partition of two zones
	$(PYTEST) -m browser tests/integration/browser $(ARGS)

$(LOWEST)/.installed: requirements-lowest.lock
	$(call create,$(LOWEST))
	$(LOWEST)/bin/python -m pip install $(PIP_OPTIONS) --require-hashes -r requirements-lowest.lock
	$(LOWEST)/bin/python -m pip install $(PIP_OPTIONS) --no-deps --no-build-isolation -e .
	touch $@

test-lowest: $(STAMP) $(LOWEST)/.installed  ## test codecs, gateways and clients with the lowest versions in pyproject.toml
	$(LOWEST)/bin/python -m pytest -n 3 -m "$(LOWEST_TESTS) and not ray" $(addprefix tests/unit/,crdt edge links wire) \
	  $(addprefix tests/integration/,client edge links) $(ARGS)

# Not run in CI, which must be reproducible.
test-newest:  ## run the Ray tests with the newest release of Ray
	@$(MAKE) --no-print-directory venv VENV=build/newest
	build/newest/bin/python -m pip install $(PIP_OPTIONS) --upgrade ray
	build/newest/bin/python -m pytest -n 3 $(GROUPED) -m "ray and $(HERE)" tests/integration $(ARGS)

coverage: $(STAMP)  ## run unit tests with coverage; fails below the threshold in pyproject.toml
	$(PYTEST) $(PARALLEL) --cov --cov-report=term:skip-covered $(DECIDES) $(ARGS)

sim: $(STAMP)  ## simulate clusters with random faults, then the regression seeds (ARGS="--seeds 200")
	$(BIN)/presence sim --jobs 2 $(ARGS)
	$(BIN)/presence sim --jobs 2 --scenario still --seeds-from $(REGRESSIONS)

mutants: $(STAMP)  ## insert known bugs and show which test catches each; fails if one survives
	$(BIN)/python -m tests.mutants

compiled: $(STAMP)  ## compile the simulator to C in build/compiled, for long runs
	$(BIN)/python -m tests.compiled

soak: compiled  ## run for hours: 20 times the examples, long scenarios, 4,000 seeds, 400 kills on Ray
	HYPOTHESIS_PROFILE=soak $(PYTEST) $(PARALLEL) --timeout=3600 tests/property $(ARGS)
	$(PYTEST) $(PARALLEL) -m soak --timeout=3600 tests/simulation tests/model $(ARGS)
	PYTHONPATH=build/compiled $(BIN)/presence sim --jobs 2 --seeds 4000 --journal soaked-seeds.jsonl
	PYTHONPATH=build/compiled $(BIN)/presence sim --jobs 2 --scenario changes --seeds 200
	PYTHONPATH=build/compiled $(BIN)/presence sim --jobs 2 --scenario promise --seeds 1000
	$(PYTEST) -m soak tests/integration $(ARGS)

bench: $(STAMP)  ## measure latency and cost on this machine, against Node with Redis (ARGS="--quick --json FILE")
	$(BIN)/presence bench --alternate $(ARGS)

bench-gateway: $(STAMP)  ## compare a gateway with a C loop and Node's ws, and measure its extremes (ARGS="--quick --json FILE")
	$(BIN)/python -m benchmarks.bench_gateway $(ARGS)

bench-store: $(STAMP)  ## compare the map with a dict, loro, pycrdt and Redis (ARGS="--quick --plot FILE")
	$(BIN)/python -m benchmarks.bench_store $(ARGS)

bench-storage: $(STAMP)  ## measure the CPU cost of storage, and the start with a million users (ARGS="--quick")
	$(BIN)/python -m benchmarks.bench_storage $(ARGS)

bench-blocks: $(STAMP)  ## measure the CPU cost of blocks in a room of 10,000 (ARGS="--quick")
	$(BIN)/python -m benchmarks.bench_blocks $(ARGS)

bench-online: $(STAMP)  ## list 19,000 online users, and measure how long clients wait meanwhile (ARGS="--quick")
	$(BIN)/python -m benchmarks.bench_online $(ARGS)

bench-changes: $(STAMP)  ## scale and restart a cluster with 2,000 clients, and count false events (ARGS="--nodes")
	$(BIN)/python -m benchmarks.bench_changes $(ARGS)

bench-pulse: $(STAMP)  ## count the frames that the pulse saves, and measure it on 7 real nodes (ARGS="--quick")
	$(BIN)/python -m benchmarks.bench_pulse $(ARGS)

bench-zones: $(STAMP)  ## count the traffic between zones, and the cost of a directory of 300 nodes
	$(BIN)/python -m benchmarks.bench_zones $(ARGS)

bench-sim: $(STAMP)  ## measure the simulator's speed relative to real time (ARGS="--quick --profile")
	$(BIN)/python -m benchmarks.bench_sim $(ARGS)

dist: $(STAMP)  ## build both wheels, the source archive and the npm package in dist/
	rm -rf dist
	$(BIN)/python -m hatchling build -d dist
	cd client-wheel && $(abspath $(BIN))/python -m hatchling build -t wheel -d ../dist
	@command -v npm >/dev/null || { echo "The npm package needs npm: install Node.js 20 or newer." >&2; exit 1; }
	npm pack --loglevel=error --pack-destination dist ./js

# pip-compile runs in a separate environment, so that it does not end up in the lock files.
# Extras are kept: pip 23 treats `coverage==X` and `coverage[toml]>=Y` as two packages, and refuses
# the second as soon as a release newer than X exists.
RESOLVE = build/lock/bin/pip-compile --quiet --generate-hashes --allow-unsafe --no-strip-extras --no-header \
	  --no-emit-index-url --no-emit-trusted-host --no-emit-find-links $(ARGS)

lock: $(STAMP)  ## regenerate both lock files from pyproject.toml (ARGS="--upgrade")
	$(BIN)/python -m venv build/lock
	build/lock/bin/python -m pip install $(PIP_OPTIONS) pip-tools
	$(RESOLVE) --extra dev --extra bench --output-file requirements.lock pyproject.toml
	$(BIN)/python -m tests.lowest >build/lowest.in
	$(RESOLVE) --no-annotate --output-file requirements-lowest.lock build/lowest.in

clean:  ## remove caches and build output, but keep the environment
	rm -rf build dist .coverage .coverage.* .hypothesis .import_linter_cache .mypy_cache \
	  .pytest_cache .ruff_cache
	find crdt presence_actors tests benchmarks examples -type d -name __pycache__ -prune \
	  -exec rm -rf {} +
