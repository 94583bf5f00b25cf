# What a newcomer types. Everything runs inside .venv, which the first target makes.
# The fastest of the machine's Pythons, whose builds differ by a quarter; looked for once, and only if it is needed.
PYTHON ?= $(eval PYTHON := $(shell for p in python3 python3.11 python3.12 python3.13; do \
	$$p benchmarks/interpreter.py --fastest 2>/dev/null && break; done))$(PYTHON)
BIN := .venv/bin
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check --editable
ROUNDS ?= 20
FAULTS_S ?= 60
SOAK_S ?= 600
SEEDS ?= 200
START ?= 1
FUZZ_S ?= 300
JOBS ?= 1
COUNT ?= 20
SEED ?= 1
# More options for pytest, such as ARGS=--random-order or ARGS="-k undo".
ARGS ?=
# External test suites, which are not part of this repository.
SUITES ?= ../shared
TESTS := tests -q -rfEs -n 2 --dist worksteal $(ARGS)
# Integration tests need no reactor and mostly wait for servers, so they get more workers than there are cores.
REAL := -q -rfEs -p no:twisted -o addopts=--import-mode=importlib -n 6 --dist loadfile --no-loadscope-reorder --durations 15 $(ARGS)
ALONE := $(BIN)/pytest integration -q -p no:twisted -o addopts=--import-mode=importlib -m alone
# Without cached bytecode, every process that a test starts would compile the source again.
unexport PYTHONDONTWRITEBYTECODE

FOLDERS := app backup branches cli conf consensus dump migration model proxy reql server storage wal src/rewinddb

.PHONY: demo serve cluster test test-slow lint check test-all format integration integration-core \
	integration-extended conformance conformance-readers explore crash starts soak sim fuzz mutants console console-check \
	pictures docs site clean
.NOTPARALLEL:

demo: .venv/.compiled  ## restores a dropped table and undoes a wrong update, on a temporary server
	$(BIN)/python -m rewinddb.cli.demo

serve: .venv/.compiled  ## a server on RethinkDB's ports, data in rewinddb_data/
	$(BIN)/rewinddb serve --config conf/single.yaml

cluster: .venv/.compiled  ## three servers on this machine, until Ctrl-C (docs/cluster.md)
	$(BIN)/python -m rewinddb.cli.local_cluster

test: .venv/.tools .venv/.compiled  ## the unit tests, with a fifth of the random examples and seeds
	HYPOTHESIS_PROFILE=quick $(BIN)/pytest $(TESTS) -m "not slow"

test-slow: .venv/.tools .venv/.compiled  ## the slow unit tests, and all random examples and seeds
	HYPOTHESIS_PROFILE=ci $(BIN)/pytest $(TESTS) -m "slow or hypothesis"

lint: .venv/.tools  ## format, lint, types and import layers
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy --strict --package rewinddb
	$(BIN)/lint-imports

check: lint test test-slow

test-all: check console-check site integration-core conformance integration-extended conformance-readers  ## every test
	$(MAKE) sim START=13 SEEDS=48 JOBS=2

format: .venv/.tools
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

integration: .venv/.tools .venv/.compiled  ## real processes: kill -9, the official tools, full disk
	$(BIN)/pytest integration $(REAL) -m "not alone" --rounds $(ROUNDS) --cluster-seconds $(FAULTS_S)
	$(ALONE)

integration-core: .venv/.tools .venv/.compiled  ## the integration tests that protect data
	$(BIN)/pytest integration $(REAL) -m "not extended" --rounds 6 --cluster-seconds 30 --seed 1

integration-extended: .venv/.tools .venv/.compiled  ## the others: see integration/suites.py
	$(BIN)/pytest integration $(REAL) -n 4 -m "extended and not alone" --rounds 6 --cluster-seconds 30 --seed 1
	$(ALONE)

conformance: .venv/.tools .venv/.compiled  ## RethinkDB's own test suite, its recorded answers, and published Raft cases
	bash .ci/conformance $(SUITES)

conformance-readers: .venv/.tools .venv/.compiled  ## the recorded answers, served by reader processes
	bash .ci/conformance $(SUITES) --readers

explore: .venv/.tools  ## random tests with new examples, many more of them
	HYPOTHESIS_PROFILE=explore $(BIN)/pytest $(TESTS) --timeout 1200
	HYPOTHESIS_PROFILE=explore $(BIN)/pytest integration/stateful $(REAL) --dist load
	$(BIN)/python -m integration.chaos --seeds 20 --rounds 3 --jobs 2

crash: .venv/.tools  ## the long crash test
	$(BIN)/pytest integration/test_crash.py $(REAL) --dist load --rounds 200

starts: .venv/.tools  ## a hundred starts of three servers at once, with changed addresses: always one cluster
	$(BIN)/pytest integration/test_peers.py $(REAL) -k many_starts --rounds 100 --timeout 0

soak: .venv/.tools  ## ten minutes of every kind of load, and what of the memory does not come back
	$(BIN)/pytest integration/test_soak.py $(REAL) --soak-seconds $(SOAK_S) --timeout 0 -s

sim: .venv/.tools  ## a simulated cluster: SEEDS=20000 histories, JOBS=2 processes
	$(BIN)/python -m tests.sim --start $(START) --seeds $(SEEDS) --jobs $(JOBS)

fuzz: .venv/.tools  ## every parser for FUZZ_S=300 seconds, or only IN="tar query"; needs Linux on x86-64
	@$(INSTALL) '.[fuzz]'
	$(BIN)/python -m tests.fuzz $(IN) --seconds $(FUZZ_S)

mutants: .venv/.tools  ## would the tests notice a mistake? IN=wal SEED=2 COUNT=50, JOBS=2 processes, WITH="tests/wal tests/sim"
	$(BIN)/python -m tests.mutants $(IN) --count $(COUNT) --seed $(SEED) --jobs $(JOBS) $(if $(WITH),--tests $(WITH))

console:  ## builds the web console from console/ (needs node 20 and npm)
	cd console && npm ci --ignore-scripts --no-audit --no-fund --silent
	cd console && npm run --silent check && npm run --silent build

console-check:  ## fails if the committed files of the console differ from a build of its sources
	@if command -v npm >/dev/null && npm ping >/dev/null 2>&1; then \
		$(MAKE) console && test -z "$$(git status --porcelain -- proxy/console)" || \
		{ echo "The console does not build, or proxy/console/ is out of date: run 'make console' and commit the result."; exit 1; }; \
	else echo "SKIPPED console-check: npm is missing or cannot reach its registry"; fi

pictures: .venv/.tools  ## the console's pictures in docs/ (needs chromedriver; writes a history of three weeks first)
	$(BIN)/python -m integration.console_pictures docs/pictures

docs: .venv/.tools  ## regenerates the reference pages in docs/ from the code
	$(BIN)/python -m rewinddb.cli.compatibility > docs/compatibility.md
	WRITE_DOCS=1 $(BIN)/pytest tests/manual -q

site: .venv/.site  ## the manual as a searchable site in build/site/; fails on a broken link
	rm -rf build/manual && mkdir -p build/manual
	tar cf - *.md docs conf/*.yaml integration/*/__init__.py $$(find $(filter-out src/%,$(FOLDERS)) -name DESIGN.md) \
		| tar xf - -C build/manual
	$(BIN)/mkdocs build

clean:
	rm -rf .venv .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache *.egg-info

.venv/bin/python:
	@test -n "$(PYTHON)" || { echo "RewindDB needs Python 3.11 or newer; none was found."; exit 1; }
	@echo "Making the environment in .venv with $(PYTHON) ..."
	@$(PYTHON) -m venv .venv

.venv/.installed: pyproject.toml | .venv/bin/python
	@echo "Installing RewindDB in .venv (half a minute) ..."
	@$(INSTALL) .
	@touch $@

# Without this, each start would compile all of it where PYTHONDONTWRITEBYTECODE is set, which takes longer than the start.
.venv/.compiled: .venv/.installed $(shell find $(FOLDERS) -name '*.py')
	@$(BIN)/python -m compileall -q $(FOLDERS)
	@touch $@

.venv/.tools: pyproject.toml | .venv/bin/python
	@echo "Installing RewindDB and what its tests and checks need in .venv (one or two minutes) ..."
	@$(INSTALL) '.[dev]'
	@touch .venv/.installed $@

.venv/.site: pyproject.toml | .venv/bin/python
	@$(INSTALL) '.[site]'
	@touch $@
