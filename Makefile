# Development tasks. Needs make, and the Python of .python-version, which is the newest that Ray has a build for.
# `make TARGET ARGS="..."` passes ARGS to the target's command.

PYTHON_VERSION := $(shell cat .python-version)
PYTHON ?= python$(PYTHON_VERSION)
VENV ?= .venv
BIN := $(VENV)/bin
# Newer than the lock file if and only if all its packages are installed.
STAMP := $(VENV)/.installed
ARGS ?=
# The folder for the further environments of the long run.
ENVIRONMENTS ?= build
LOWEST := $(ENVIRONMENTS)/lowest
NEWEST := $(ENVIRONMENTS)/newest
RECIPES := $(ENVIRONMENTS)/recipes
COMMUNITY := $(ENVIRONMENTS)/community
NEWEST_PYTHON := 3.15

# Print only errors.
PIP_OPTIONS := -qq --disable-pip-version-check
PYTEST := $(BIN)/python -m pytest
# For tests without Ray. More processes than this cost more to start than they save.
PARALLEL := -n auto --maxprocesses=4
# For tests that start a Ray; see tests/integration/conftest.py.
GROUPED := --dist loadgroup --no-loadscope-reorder
# The tiers; see tests/README.md. Each test is in exactly one of QUICK, SLOW and `long`.
QUICK := not (slow or node or browser or long)
SLOW := (slow or node or browser) and not long
# What test-virtual, test-sockets and test-ray select. The long run passes TIER=long.
TIER := $(SLOW)
# Tests here wait for real processes, so they must not run at the low priority of test-virtual.
REAL_CLOCK := tests/integration
WITHOUT_RAY := $(addprefix tests/unit/,crdt edge links wire) \
  $(addprefix tests/integration/,client edge embedded/test_server.py links)
DECIDES := tests/unit tests/test_tidy.py tests/test_documents.py crdt presence_actors/core

# Otherwise each of the many subprocesses would compile the source again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.NOTPARALLEL:
.DELETE_ON_ERROR:
.PHONY: $(shell awk -F : '/^[a-z-]+:/ { print $$1 }' Makefile)

help:  ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

venv: $(STAMP)  ## create .venv from requirements.lock; other targets do this when needed

# Creates an empty environment in the folder $(1). One that exists stays, since a second Python
# would break it.
define create
	@$(PYTHON) -c 'import ensurepip, sys; sys.exit(not sys.version.startswith("$(PYTHON_VERSION)."))' 2>/dev/null || { \
	  echo "This needs Python $(PYTHON_VERSION) with venv, and $(PYTHON) is not that. Install it, for example with" \
	    "'uv python install $(PYTHON_VERSION)', or give its path: make venv PYTHON=/path/to/python$(PYTHON_VERSION)" >&2; \
	  exit 1; }
	@echo "Creating $(1) from $<; the first time takes a minute or two."
	@$(1)/bin/python -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv $(1)
endef

# The installed metadata has a copy of the version, which is in __init__.py.
$(STAMP): requirements.lock pyproject.toml presence_actors/__init__.py
	$(call create,$(VENV))
	@$(BIN)/python -m pip install $(PIP_OPTIONS) --require-hashes -r requirements.lock
	@$(BIN)/python -m pip install $(PIP_OPTIONS) --no-deps --no-build-isolation -e .
	@touch $@

demo: $(STAMP)  ## run a live demo of two zones with simulated users (ARGS="--for 20s" sets a time limit)
	$(BIN)/presence demo $(ARGS)

# The example's packages stay out of the project's environment.
$(COMMUNITY)/.installed: examples/community/requirements.lock $(STAMP)
	$(BIN)/python -m pip install $(PIP_OPTIONS) --require-hashes --no-warn-conflicts --upgrade --target $(COMMUNITY) -r $<
	@touch $@

community-build: $(COMMUNITY)/.installed examples/community/node_modules
	cd examples/community && npm run --silent build

community: community-build  ## run the example app with React and FastAPI (ARGS="--port 8001")
	PYTHONPATH=$(COMMUNITY) $(BIN)/python -m examples.community $(ARGS)

# The kit is linked into the example, and finds its own packages in js/.
desk-build desk test-desk: export NEXT_TELEMETRY_DISABLED := 1
desk-build: js/node_modules examples/desk/node_modules
	cd examples/desk && node_modules/.bin/next build

desk: $(STAMP) desk-build  ## run the support desk in Next.js (ARGS="--port 3100")
	$(BIN)/python -m examples.desk $(ARGS)

# One process runs the stories on Ray, which mostly wait; two run the rest. A file stays in one
# process, so that its fixtures are built once.
test: $(STAMP)  ## run the quick tests (2 minutes); use before a commit
	$(PYTEST) -n 3 --dist loadfile --no-loadscope-reorder -m "$(QUICK)" $(ARGS)

test-virtual: $(STAMP)  ## run the gate's other scenarios and properties, under a virtual clock
	$(PYTEST) $(PARALLEL) --dist worksteal -m "$(TIER)" $(addprefix --ignore ,$(REAL_CLOCK)) $(ARGS)

# These mostly wait.
test-sockets: $(STAMP) node-packages  ## run the gate's other tests with real sockets, Node.js and Chromium
	$(PYTEST) -n 4 --dist worksteal -m "$(TIER) and not ray" $(REAL_CLOCK) $(ARGS)

test-upgrades: $(STAMP) node-packages  ## run the long tests with the code of earlier releases
	$(PYTEST) -n 2 $(GROUPED) -m long tests/integration/upgrades $(ARGS)

test-ray: $(STAMP) node-packages  ## run the gate's other tests on real Ray
	$(PYTEST) -n 2 $(GROUPED) -m "$(TIER) and ray" tests/integration $(ARGS)

test-all:  ## the long run, with the same seeds at every commit; hours (ARGS="crowd deploy" picks stages)
	.ci/long $(ARGS)

test-fresh:  ## hunt for faults in the simulator, with seeds that no run has had (SEED=N repeats a hunt)
	SEED=$${SEED:-$$(date +%s)} .ci/long virtual sim properties hunt

soak:  ## the gate and the long run with 20 times the seeds, examples and kills; many hours
	SOAK=20 .ci/run
	SOAK=20 PYTEST_TIMEOUT=3600 .ci/long $(or $(ARGS),everything)

check: format lint types imports  ## check formatting, lint, types and import rules

format: $(STAMP)
	$(BIN)/ruff format --check .

lint: $(STAMP)
	$(BIN)/ruff check .

types: $(STAMP)
	$(BIN)/mypy

imports: $(STAMP)
	$(BIN)/lint-imports

check-js: js/node_modules  ## check lint and types of the JavaScript client
	cd js && npm run --silent lint && npm run --silent types

unit: $(STAMP)  ## run unit tests, doctests and checks of project conventions
	$(PYTEST) $(PARALLEL) $(DECIDES) $(ARGS)

property: $(STAMP)  ## run property-based tests
	$(PYTEST) $(PARALLEL) tests/property $(ARGS)

simulation: $(STAMP)  ## run scenarios under a virtual clock, and the model of tombstone collection
	$(PYTEST) $(PARALLEL) tests/simulation tests/model $(ARGS)

node-packages: tests/node/node_modules js/node_modules

# Without npm the tests are skipped with a message.
%/node_modules: %/package-lock.json
	@if command -v npm >/dev/null; then \
	  cd $* && npm ci --loglevel=error --no-audit --no-fund && touch node_modules; \
	else \
	  echo "npm was not found, so $@ cannot be installed: install Node.js 26 or newer." >&2; \
	fi

test-node: $(STAMP) node-packages  ## test the JavaScript client and stock Phoenix clients
	$(PYTEST) -m "node and not long" tests/integration $(ARGS)

# Without Chromium the tests are skipped with a message.
test-browser: $(STAMP)  ## test the console and other pages in headless Chromium
	$(PYTEST) -m "browser and not long" tests/integration $(ARGS)

test-runtimes: $(STAMP) node-packages tests/runtimes/node_modules  ## test the TypeScript kit on workerd, Bun and Deno, and under Jest
	$(PYTEST) -m long tests/integration/node/test_runtimes.py $(ARGS)

$(LOWEST)/.installed: requirements-lowest.lock
	$(call create,$(LOWEST))
	$(LOWEST)/bin/python -m pip install $(PIP_OPTIONS) --require-hashes -r requirements-lowest.lock
	$(LOWEST)/bin/python -m pip install $(PIP_OPTIONS) --no-deps --no-build-isolation -e .
	touch $@

test-lowest: $(LOWEST)/.installed  ## test codecs, gateways and clients with the lowest versions in pyproject.toml
	$(LOWEST)/bin/python -m pytest -n 3 -m "$(QUICK) and not ray" $(WITHOUT_RAY) $(ARGS)

test-newest:  ## test the core, the clients and `presence serve` with the newest Python, without Ray
	@$(MAKE) --no-print-directory venv VENV=$(NEWEST) PYTHON_VERSION=$(NEWEST_PYTHON) PYTHON=python$(NEWEST_PYTHON)
	$(NEWEST)/bin/python -m pytest -n 3 -m "not (long or ray or node)" $(WITHOUT_RAY) \
	  tests/unit/backend tests/unit/core tests/integration/embedded/test_serve.py -k "not name_presence_up" $(ARGS)

# Ray Serve changes how Ray starts, so these have an environment of their own.
test-recipes:  ## run the backend's recipes with PostgreSQL, FastAPI, Django and Ray Serve
	@$(MAKE) --no-print-directory venv VENV=$(RECIPES)
	$(RECIPES)/bin/python -m pip install $(PIP_OPTIONS) django fastapi uvicorn "psycopg[binary]" "ray[serve]"
	$(RECIPES)/bin/python -m pytest -m "long and ray" tests/integration/backend $(ARGS)
	$(RECIPES)/bin/python -m pytest tests/integration/backend/test_django.py $(ARGS)

test-community: community-build  ## run the example app's own tests, and drive it in Chromium
	PYTHONPATH=$(COMMUNITY) PYTEST_ADDOPTS= $(PYTEST) examples/community/test_*.py $(ARGS)

test-desk: $(STAMP) desk-build  ## drive the support desk in Chromium, through reloads and faults of a cluster
	PYTEST_ADDOPTS= $(PYTEST) examples/desk/test_desk.py $(ARGS)

# The app has a copy of the client, which must follow its source.
examples/expo/node_modules: $(wildcard js/*.js js/*.ts js/lib/*.js js/server/*.js) js/package.json

test-expo: $(STAMP) examples/expo/node_modules  ## bundle the Expo app for Android and iOS, and run it in Jest against a server
	cd examples/expo && node_modules/.bin/tsc
	cd examples/expo && EXPO_OFFLINE=1 EXPO_NO_TELEMETRY=1 node_modules/.bin/expo export --max-workers 1
	cd examples/expo && PATH="$(abspath $(BIN)):$$PATH" node_modules/.bin/jest --runInBand --verbose $(ARGS)

coverage: $(STAMP)  ## run the quick tests with coverage; fails below the threshold in pyproject.toml
	@$(MAKE) --no-print-directory test ARGS="--cov $(ARGS)"

sim: $(STAMP)  ## simulate clusters with random faults (ARGS="--seeds 200")
	$(BIN)/presence sim --jobs 2 $(ARGS)

mutants: $(STAMP)  ## insert known bugs and show which test catches each; fails if one survives
	$(BIN)/python -m tests.mutants $(ARGS)

rivals: $(STAMP)  ## put ours and real rivals under the same faults (ROWS=cut SYSTEMS="redis ours" for a part)
	PRESENCE=$(BIN)/presence PYTHON=$(BIN)/python examples/rivals/run $(ARGS)

bench: $(STAMP)  ## measure latency and cost on this machine, against Node with Redis (ARGS="--quick --json FILE")
	$(BIN)/presence bench --alternate $(ARGS)

bench-limits: $(STAMP)  ## load a server to each limit, and flood it beside another tenant (ARGS="--quick")
	$(BIN)/python -m benchmarks.bench_limits $(ARGS)

bench-store: $(STAMP)  ## compare the map with a dict, loro and pycrdt (ARGS="--quick --plot FILE")
	$(BIN)/python -m benchmarks.bench_store $(ARGS)

bench-online: $(STAMP)  ## list 19,000 online users, and measure how long clients wait meanwhile (ARGS="--quick")
	$(BIN)/python -m benchmarks.bench_online $(ARGS)

bench-console: $(STAMP)  ## open the console of 19,000 users in Chromium, and measure what it costs (ARGS="--quick")
	$(BIN)/python -m benchmarks.bench_console $(ARGS)

bench-webhooks: $(STAMP)  ## let 5,000 of 19,000 users leave during a cut, and time their confirmations (ARGS="--quick")
	$(BIN)/python -m benchmarks.bench_webhooks $(ARGS)

bench-triggers: $(STAMP)  ## measure what 50,000 triggers cost while armed, and when they fire (ARGS="--quick")
	$(BIN)/python -m benchmarks.bench_triggers $(ARGS)

bench-groups: $(STAMP)  ## open, watch and declare groups in a workspace of 20,000 users (ARGS="--quick")
	$(BIN)/python -m benchmarks.bench_groups $(ARGS)

bench-sizing: $(STAMP)  ## measure what the loss of one node costs (ARGS="--quick")
	$(BIN)/python -m benchmarks.bench_sizing $(ARGS)

bench-changes: $(STAMP)  ## scale and restart a cluster with 2,000 clients, and count false events (ARGS="--clients 200")
	$(BIN)/python -m benchmarks.bench_changes $(ARGS)

bench-interfaces: $(STAMP) node-packages  ## time each feature through each client, kit and route (ARGS="--case typing")
	$(BIN)/python -m benchmarks.bench_interfaces $(ARGS)

bench-release: $(STAMP)  ## measure confirmed writes beside another installation (ARGS="--beside OTHER")
	$(BIN)/python -m benchmarks.bench_release $(ARGS)

dist: $(STAMP)  ## build both wheels, their source archives and the npm package in dist/
	rm -rf dist
	$(BIN)/python -m hatchling build -d dist
	cd client-wheel && $(abspath $(BIN))/python -m hatchling build -d ../dist
	@command -v npm >/dev/null || { echo "The npm package needs npm: install Node.js 26 or newer." >&2; exit 1; }
	npm pack --loglevel=error --pack-destination dist ./js

# uv has an environment of its own, so that it does not end up in the lock files.
RESOLVE = build/lock/bin/uv pip compile --quiet --generate-hashes --no-header --no-strip-markers \
	  --python $(BIN)/python $(ARGS)

lock: $(STAMP)  ## regenerate the lock files (ARGS="--upgrade")
	$(BIN)/python -m venv build/lock
	build/lock/bin/python -m pip install $(PIP_OPTIONS) --upgrade uv
	$(RESOLVE) --all-extras --output-file requirements.lock pyproject.toml
	$(BIN)/python -m tests.lowest >build/lowest.in
	$(RESOLVE) --no-annotate --only-binary :all: --output-file requirements-lowest.lock build/lowest.in
	$(RESOLVE) --no-annotate --output-file examples/community/requirements.lock examples/community/requirements.txt

clean:  ## remove caches and build output, but keep the environment
	rm -rf build dist examples/community/dist examples/desk/.next examples/expo/dist .coverage .coverage.* \
	  .hypothesis .import_linter_cache .mypy_cache .pytest_cache .ruff_cache
	find crdt presence_actors tests benchmarks examples -type d -name __pycache__ -prune \
	  -exec rm -rf {} +
