# What a newcomer types. Everything runs inside .venv, which the first target makes.
# The fastest of the machine's Pythons, whose builds differ by a quarter; looked for once, and only if it is needed.
PYTHON ?= $(eval PYTHON := $(shell for p in python3 python3.11 python3.12 python3.13 python3.14; do \
	$$p benchmarks/interpreter.py --fastest 2>/dev/null && break; done))$(PYTHON)
VENV := .venv
BIN := $(VENV)/bin
# As variables, the constraints also reach the environments in which pip builds packages.
CONSTRAINTS := deploy/constraints.txt
PINNED := $(if $(CONSTRAINTS),PIP_CONSTRAINT=$(CONSTRAINTS) PIP_BUILD_CONSTRAINT=$(CONSTRAINTS))
INSTALL := $(PINNED) $(BIN)/python -m pip install --quiet --disable-pip-version-check --editable
STORES := $(VENV)/.extra-gcs $(VENV)/.extra-azure
CORES ?= $(shell nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
ROUNDS ?= 20
FAULTS_S ?= 60
SOAK_S ?= 600
SEEDS ?= 200
START ?= 1
FUZZ_S ?= 300
JOBS ?= $(CORES)
COUNT ?= 20
SEED ?= 1
COMMIT_SEED = $(shell echo $$((0x$$(git rev-parse HEAD | cut -c1-6) + 2)))
# More options for pytest or another tool, such as ARGS=--random-order or ARGS="-k undo".
ARGS ?=
TESTS := tests -q -rfEs --cpu-report 20 -n $(CORES) --dist worksteal $(ARGS)
# Integration tests need no reactor and mostly wait for servers, so they get more workers than there are cores.
REAL := -q -rfEs -p no:twisted -o addopts=--import-mode=importlib -n $$((3 * $(CORES))) --maxprocesses 24 \
	--dist loadfile --no-loadscope-reorder --durations 15 --cpu-report 200
REPETITIONS := --rounds 3 --cluster-seconds 20
SHORT_RUNS = $(REPETITIONS) --seed $(SEED)
SELECTION := not extended and not release
CORE = $(REAL) -m "$(SELECTION)" $(SHORT_RUNS) $(RECOVERY) $(ARGS)
DEPLOYED_CORE := backup/test_bad_deployment.py backup/test_table_definition.py cli/test_hints.py cli/test_query_command.py \
	cli/test_tools.py proxy/test_passwords.py reql/test_constraints.py reql/test_resumed_feeds.py reql/test_schemas.py
ALONE := $(BIN)/pytest integration -q -p no:twisted -o addopts=--import-mode=importlib -m alone --seed $(SEED) $(RECOVERY)
# Without cached bytecode, every process that a test starts would compile the source again.
unexport PYTHONDONTWRITEBYTECODE

FOLDERS := app backup branches cli conf consensus dump migration model proxy reql server storage wal src/rewinddb

.PHONY: demo serve cluster test test-core test-slow lint check test-all format integration integration-core \
	integration-extended deployed deployed-core conformance conformance-readers explore crash starts soak sim fuzz mutants console console-check \
	pictures docs site clean conformance-upstream upgrades dist bench constraints test-newest previous-tests subject pauses
# Most targets use all cores. Only test-all and .ci/run run some side by side.
ifndef SIDE_BY_SIDE
.NOTPARALLEL:
endif

demo: $(VENV)/.compiled  ## restores a dropped table and undoes a wrong update, on a temporary server
	$(BIN)/python -m rewinddb.cli.demo

serve: $(VENV)/.compiled  ## a server on RethinkDB's ports, data in rewinddb_data/
	$(BIN)/rewinddb serve --config conf/single.yaml

cluster: $(VENV)/.compiled  ## three servers on this machine, until Ctrl-C (docs/cluster.md)
	$(BIN)/python -m rewinddb.cli.local_cluster

test: $(VENV)/.tools $(VENV)/.compiled  ## the unit tests, with a fifth of the random examples and seeds
	HYPOTHESIS_PROFILE=quick $(BIN)/pytest $(TESTS) -m "not slow"

test-core: $(VENV)/.tools $(VENV)/.compiled  ## the slow unit tests, with one seed and a fifth of the random examples
	HYPOTHESIS_PROFILE=core $(BIN)/pytest $(TESTS) -m "slow and not repeated"

test-slow: $(VENV)/.tools $(VENV)/.compiled  ## the slow unit tests, and all random examples and seeds
	HYPOTHESIS_PROFILE=random $(BIN)/pytest $(TESTS) -m "slow or hypothesis" --hypothesis-seed $(SEED) --new-seeds $$(($(SEED) - 1))

lint: $(VENV)/.tools  ## format, lint, types and import layers
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy --strict --package rewinddb
	$(BIN)/lint-imports

check: lint test test-slow

test-all: SEED = $(COMMIT_SEED)
test-all: export ASSERT_COVERAGE = $(CURDIR)/build/asserts
test-all: $(VENV)/.tools $(STORES) $(VENV)/.extra-site $(VENV)/.compiled  ## every test that needs only this clone
	@echo "All seeds derive from SEED=$(SEED). Pass it to a target to repeat its choices."
	rm -rf build/asserts
	$(MAKE) SIDE_BY_SIDE=1 -j $(CORES) -Orecurse $(addprefix timed-,lint console-check site)
	$(MAKE) $(addprefix timed-,test test-slow integration-core integration-extended deployed upgrades dist) \
		SEED=$(SEED) RECOVERY=--check-recovery REPETITIONS="--rounds 6 --cluster-seconds 30"
	$(BIN)/python -m tests.assert_coverage build/asserts
	$(MAKE) SIDE_BY_SIDE=1 -j 3 -Orecurse $(addprefix timed-,conformance conformance-readers sim) START=$(SEED) SEEDS=48

timed-%: $(VENV)/.tools $(VENV)/.compiled  ## any target, followed by its duration and CPU time: make timed-lint
	@$(BIN)/python .ci/timed.py $* $(MAKE) --no-print-directory $*

# A server reads the console's files when it starts, so it must not start while they are being built.
timed-conformance timed-conformance-upstream: | $(filter timed-console-check,$(MAKECMDGOALS))

CAPPED := greenlet rethinkdb rocksdict twisted uvloop
test-newest:  ## tests with the newest versions of all libraries, even beyond their upper bounds, in an environment of their own
	rm -rf build/newest
	$(MAKE) VENV=build/newest CONSTRAINTS= build/newest/.tools
	build/newest/bin/python -m pip install --disable-pip-version-check --no-warn-conflicts --upgrade $(CAPPED)
	$(MAKE) VENV=build/newest CONSTRAINTS= test conformance integration-core

constraints: $(VENV)/.tools  ## pins new dependencies; ARGS=--upgrade moves all pins to the newest versions
	$(BIN)/uv pip compile pyproject.toml --quiet --all-extras --universal --python $(BIN)/python --python-version 3.11 \
		--fork-strategy fewest --no-annotate --custom-compile-command "make constraints" -o $(CONSTRAINTS) $(ARGS)

format: $(VENV)/.tools
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

integration: $(VENV)/.tools $(STORES) $(VENV)/.compiled  ## real processes: kill -9, the official tools, full disk
	$(BIN)/pytest integration $(REAL) -m "not alone and not release" --rounds $(ROUNDS) --cluster-seconds $(FAULTS_S) $(ARGS)
	$(ALONE)

integration-core: $(VENV)/.tools $(VENV)/.compiled  ## the integration tests that protect data
	$(BIN)/pytest integration $(CORE)

# CI runs no test of the console, so its subjects select all of their tests.
ifneq ($(filter console console/%,$(IN)),)
subject pauses: SELECTION := extended
endif

subject: $(VENV)/.tools $(VENV)/.compiled  ## those of one folder or file: IN=backup
	$(BIN)/pytest integration/$(or $(IN),$(error IN must name a folder of integration/)) $(CORE)

pauses: $(VENV)/.tools $(VENV)/.compiled  ## the tests of integration-core, or of IN=FOLDER, while random processes are paused
	$(BIN)/python -m integration.kit.faults.random_pauses $(SEED) $(BIN)/pytest integration/$(IN) $(CORE)

integration-extended: $(VENV)/.tools $(STORES) $(VENV)/.compiled  ## the others: see integration/suites.py
	$(BIN)/pytest integration $(REAL) -n $$((2 * $(CORES))) -m "extended and not alone" $(SHORT_RUNS) $(RECOVERY) $(ARGS)
	$(ALONE)

deployed: $(VENV)/.tools $(STORES) $(VENV)/.compiled  ## the tests of one server, or those of IN=FOLDER, on three members with TLS behind a balancer
	$(BIN)/pytest integration/$(IN) --deployed $(REAL) -m "not alone and not release" $(SHORT_RUNS) $(RECOVERY) $(ARGS)

deployed-core: $(VENV)/.tools $(VENV)/.compiled  ## those of them that CI runs
	$(BIN)/pytest $(addprefix integration/,$(DEPLOYED_CORE)) --deployed $(CORE)

conformance: $(VENV)/.tools $(VENV)/.compiled  ## compares answers with those recorded from RethinkDB
	$(BIN)/python -m integration.reql.conformance check

conformance-readers: $(VENV)/.tools $(VENV)/.compiled  ## the same, served by reader processes
	$(BIN)/python -m integration.reql.conformance check --readers

checkout = $(or $($1),$(error $1 must name a checkout: see "Conformance" in CONTRIBUTING.md))
POLYGLOT = $(call checkout,RETHINKDB_SOURCE)/test/rql_test/src
conformance-upstream: $(VENV)/.tools $(VENV)/.compiled  ## the suites of RETHINKDB_SOURCE=DIRECTORY and RAFT_SOURCE=DIRECTORY
	$(BIN)/python -m tests.consensus.vectors "$(call checkout,RAFT_SOURCE)"
	$(BIN)/python -m integration.reql.conformance polyglot "$(POLYGLOT)"

upgrades: $(VENV)/.tools $(VENV)/.compiled  ## opens what each release stores, upgrades a cluster of each, and runs the frozen scripts, CSV files and previous-tests
	$(BIN)/pytest integration/app/test_released_data.py integration/app/test_rolling_upgrade.py integration/test_public_surface.py \
		integration/app/test_failover_upgrade.py integration/cli/frozen \
		$(REAL) -n $(CORES) --dist worksteal $(RECOVERY) $(ARGS)
	$(if $(ARGS),,$(MAKE) previous-tests)

previous-tests: $(VENV)/.tools $(VENV)/.compiled  ## the last release's integration tests against this build; IN=FOLDER or CHANGED=1 for fewer
	$(BIN)/python -m integration.previous_release $(if $(CHANGED),--changed,integration/$(IN)) $(REAL) -n $$((2 * $(CORES))) \
		-m "not alone and not release" --rounds 3 --cluster-seconds 20 --seed $(SEED) -rfEsxX $(ARGS)

dist: $(VENV)/.tools $(VENV)/.extra-release  ## an sdist and a wheel in dist/, each checked by a backup and a restore
	rm -rf dist src/*.egg-info/SOURCES.txt
	$(BIN)/python -m build --quiet --no-isolation
	$(BIN)/twine check --strict dist/*
	$(BIN)/pytest integration/app/test_dist.py $(REAL) -n $(CORES) --dist load $(RECOVERY) $(ARGS)

bench: $(VENV)/.tools $(VENV)/.extra-plots $(VENV)/.compiled  ## measures and writes the manual's figures, or ONLY="filters undo"; SHORT=1 for a trial
	$(BIN)/python -m benchmarks.report $(ONLY) $(if $(SHORT),--short)

explore: $(VENV)/.tools  ## random tests with new examples, many more of them
	HYPOTHESIS_PROFILE=explore $(BIN)/pytest $(TESTS) --timeout 1200
	HYPOTHESIS_PROFILE=explore $(BIN)/pytest integration/backup/stateful $(REAL) --dist load $(ARGS)
	$(BIN)/python -m integration.consensus.chaos --seeds 20 --rounds 3 --jobs $(CORES)

crash: $(VENV)/.tools  ## the long crash test
	$(BIN)/pytest integration/consensus/test_crash.py $(REAL) --dist load --rounds 200 $(ARGS)

starts: $(VENV)/.tools  ## a hundred starts of three servers at once, with changed addresses: always one cluster
	$(BIN)/pytest integration/consensus/test_peers.py $(REAL) -k many_starts --rounds 100 --timeout 0 $(ARGS)

soak: $(VENV)/.tools  ## ten minutes of every kind of load, and what of the memory does not come back
	$(BIN)/pytest integration/server/test_soak.py $(REAL) --soak-seconds $(SOAK_S) --timeout 0 -s $(ARGS)

sim: $(VENV)/.tools  ## a simulated cluster: SEEDS=20000 histories, JOBS=2 processes
	$(BIN)/python -m tests.sim --start $(START) --seeds $(SEEDS) --jobs $(JOBS)

fuzz: $(VENV)/.tools $(VENV)/.extra-fuzz  ## every parser for FUZZ_S=300 seconds, or only IN="tar query"; needs Linux on x86-64
	$(BIN)/python -m tests.fuzz $(IN) --seconds $(FUZZ_S)

mutants: $(VENV)/.tools  ## would the tests notice a mistake? IN=wal SEED=2 COUNT=50, JOBS=2 processes, WITH="tests/wal tests/sim"
	$(BIN)/python -m tests.mutants $(IN) --count $(COUNT) --seed $(SEED) --jobs $(JOBS) $(if $(WITH),--tests $(WITH))

console:  ## builds the web console from console/ (needs node 20 and npm)
	cd console && npm ci --ignore-scripts --no-audit --no-fund --silent
	cd console && npm run --silent check && npm run --silent build

console-check:  ## fails if the committed files of the console differ from a build of its sources
	@if command -v npm >/dev/null && npm ping >/dev/null 2>&1; then \
		$(MAKE) console && test -z "$$(git status --porcelain -- proxy/console)" || \
		{ echo "The console does not build, or proxy/console/ is out of date: run 'make console' and commit the result."; exit 1; }; \
	else echo "SKIPPED console-check: npm is missing or cannot reach its registry"; fi

pictures: $(VENV)/.tools  ## the console's pictures in docs/ (needs chromedriver; writes a history of three weeks first)
	$(BIN)/python -m integration.console.pictures docs/pictures

docs: $(VENV)/.tools  ## regenerates the reference pages in docs/ from the code
	$(BIN)/python -m rewinddb.cli.compatibility > docs/compatibility.md
	WRITE_DOCS=1 $(BIN)/pytest tests/manual -q

site: $(VENV)/.extra-site  ## the manual as a searchable site in build/site/; fails on a broken link
	rm -rf build/manual && mkdir -p build/manual
	tar cf - *.md docs conf/*.yaml integration/*/__init__.py integration/*/*/__init__.py $$(find $(filter-out src/%,$(FOLDERS)) -name DESIGN.md) \
		| tar xf - -C build/manual
	$(BIN)/mkdocs build

clean:
	rm -rf $(VENV) build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache *.egg-info

$(VENV)/bin/python:
	@test -n "$(PYTHON)" || { echo "RewindDB needs Python 3.11 to 3.14; none was found."; exit 1; }
	@echo "Making the environment in $(VENV) with $(PYTHON) ..."
	@$(PYTHON) -m venv $(VENV)

$(VENV)/.installed: pyproject.toml $(CONSTRAINTS) | $(VENV)/bin/python
	@echo "Installing RewindDB in $(VENV) (half a minute) ..."
	@$(INSTALL) .
	@touch $@

# Without this, each start would compile all of it where PYTHONDONTWRITEBYTECODE is set, which takes longer than the start.
$(VENV)/.compiled: $(VENV)/.installed $(shell find $(FOLDERS) -name '*.py')
	@$(BIN)/python -m compileall -q -j $(CORES) $(FOLDERS)
	@touch $@

$(VENV)/.tools: pyproject.toml $(CONSTRAINTS) | $(VENV)/bin/python
	@echo "Installing RewindDB and what its tests and checks need in $(VENV) (one or two minutes) ..."
	@$(INSTALL) '.[dev]'
	@touch $(VENV)/.installed $@

$(VENV)/.extra-%: pyproject.toml $(CONSTRAINTS) | $(VENV)/bin/python
	@$(INSTALL) '.[$*]'
	@touch $(VENV)/.installed $@
