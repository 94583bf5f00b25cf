# What a newcomer types. Everything runs inside .venv, which the first target makes.
PYTHON_VERSION := $(shell cat .python-version)
# Without that interpreter, uv supplies it, and downloads it if necessary.
USES_UV = $(shell python$(PYTHON_VERSION) -c '' 2>/dev/null || command -v uv)
PYTHON ?= $(if $(USES_UV),uv run --quiet --no-project --python $(PYTHON_VERSION) python,python$(PYTHON_VERSION))
VENV := .venv
BIN := $(VENV)/bin
# As variables, the constraints also reach the environments in which pip builds packages.
CONSTRAINTS := deploy/constraints.txt
PINNED := $(if $(CONSTRAINTS),PIP_CONSTRAINT=$(CONSTRAINTS) PIP_BUILD_CONSTRAINT=$(CONSTRAINTS))
INSTALL := $(PINNED) $(BIN)/python -m pip install --quiet --disable-pip-version-check --editable
TOOLS := $(VENV)/.tools $(VENV)/.compiled
STORES := $(VENV)/.extra-gcs $(VENV)/.extra-azure
export CORES ?= $(shell nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
SEED ?= 1
# More options for pytest or another tool, such as ARGS=--random-order or ARGS="-k undo".
ARGS ?=
# Without cached bytecode, every process that a test starts would compile the source again.
unexport PYTHONDONTWRITEBYTECODE

FOLDERS := app backup branches cli conf consensus dump history migration model operating_system proxy reql server storage wal src/rewinddb

.PHONY: install demo serve cluster lint test check test-all explore format constraints dist bench console pictures docs site clean
# Most targets use all cores, and two installations at once would damage the environment.
.NOTPARALLEL:

demo: $(VENV)/.compiled  ## restores a dropped table and undoes a wrong update, on a temporary server
	$(BIN)/python -m rewinddb.cli.demo

install: EXTRAS = s3
install: | $(VENV)/bin/python  ## installs a copy with the tested libraries: VENV=DIRECTORY, optionally EXTRAS=s3,sftp
	@test "$(origin VENV)" = "command line" || { echo "Name the environment: make install VENV=DIRECTORY"; exit 2; }
	$(PINNED) $(BIN)/python -m pip install --disable-pip-version-check '.$(if $(EXTRAS),[$(EXTRAS)])'

serve: $(VENV)/.compiled  ## a server on RethinkDB's ports, data in rewinddb_data/
	$(BIN)/rewinddb serve --config conf/single.yaml

cluster: $(VENV)/.compiled  ## three servers on this machine, until Ctrl-C (docs/cluster.md)
	$(BIN)/python -m rewinddb.cli.local_cluster

lint: $(VENV)/.tools  ## format, lint, types and import layers
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy --strict --package rewinddb
	$(BIN)/lint-imports

# tests/stages.py lists what these three run.
RUN_STAGES = @$(BIN)/python -m tests.gate $@ "$(IN)" $(SEED) $(ARGS)

test: $(TOOLS)  ## the quick unit tests; IN=wal for one folder or file
	$(RUN_STAGES)

check: $(TOOLS) $(STORES)  ## the rest of CI; IN=backup for one subject's unit and integration tests
	$(RUN_STAGES)

test-all: $(TOOLS) $(STORES) $(VENV)/.extra-site $(VENV)/.extra-release  ## the release gate, which resumes; IN=upgrades for one stage
	$(RUN_STAGES)

include tests/searches.mk

explore: $(TOOLS) $(needs.$(IN))  ## an open-ended search for bugs: IN=fuzz
	$(or $(search.$(IN)),$(error IN must name a search: $(sort $(patsubst search.%,%,$(filter search.%,$(.VARIABLES))))))

constraints: $(VENV)/.tools  ## pins new dependencies; ARGS=--upgrade moves all pins to the newest versions
	$(BIN)/uv pip compile pyproject.toml --quiet --all-extras --universal --python $(BIN)/python --python-version $(PYTHON_VERSION) \
		--fork-strategy fewest --no-annotate --custom-compile-command "make constraints" -o $(CONSTRAINTS) $(ARGS)

format: $(VENV)/.tools
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

dist: $(VENV)/.extra-release  ## an sdist and a wheel in dist/, and the client's wheel
	rm -rf dist src/*.egg-info/SOURCES.txt
	$(BIN)/python -m build --quiet --no-isolation
	$(BIN)/python -m build --quiet --no-isolation --wheel --outdir dist src
	rm -rf src/build src/rewinddb_client.egg-info
	$(BIN)/twine check --strict dist/*

bench: $(VENV)/.tools $(VENV)/.extra-plots $(VENV)/.extra-databases $(VENV)/.compiled  ## measures and writes the manual's figures, or ONLY="filters undo"; SHORT=1 for a trial
	$(BIN)/python -m benchmarks.report $(ONLY) $(if $(SHORT),--short)

console:  ## builds the web console from console/ (needs Node.js 26 and npm)
	cd console && npm ci --ignore-scripts --no-audit --no-fund --silent
	cd console && npm run --silent check && npm run --silent build -- $(ARGS)

pictures: $(VENV)/.tools  ## the console's pictures in docs/ (needs chromedriver; writes a history of three weeks first)
	$(BIN)/python -m integration.console.pictures docs/pictures

docs: $(VENV)/.tools  ## regenerates the reference pages in docs/ from the code
	$(BIN)/python -m rewinddb.cli.compatibility > docs/compatibility.md
	WRITE_DOCS=1 $(BIN)/pytest tests/manual tests/client/test_stubs.py -q

site: $(VENV)/.extra-site  ## the manual as a searchable site in build/site/; fails on a broken link
	rm -rf build/manual && mkdir -p build/manual
	tar cf - *.md docs conf/*.yaml deploy/haproxy.cfg deploy/alerts.yml integration/*/__init__.py integration/*/*/__init__.py $$(find $(filter-out src/%,$(FOLDERS)) -name DESIGN.md) \
		| tar xf - -C build/manual
	$(BIN)/mkdocs build

clean:
	rm -rf $(VENV) build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache *.egg-info

# Links to the interpreter are resolved, because a service cannot follow one in a home directory.
$(VENV)/bin/python:
	@$(PYTHON) -c "import venv, compression.zstd" || { echo "RewindDB needs Python $(PYTHON_VERSION) with zstd, and $(PYTHON) does not run or lacks it."; \
		echo "Install it with your system's package manager, or install uv, which supplies it."; \
		echo "If it is not on the PATH, name it: make PYTHON=/path/to/python3"; exit 1; }
	@echo "Making the environment in $(VENV) with $(PYTHON) ..."
	@"$$($(PYTHON) -c 'import os, sys; print(os.path.realpath(sys.executable))')" -m venv $(VENV)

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
