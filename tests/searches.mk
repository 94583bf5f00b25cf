# The searches of `make explore IN=NAME`, which docs/development/searches.md describes.
# Options in ARGS override those here.
INTEGRATION = -q -rfEs -n $$((3 * $(CORES))) --maxprocesses 24 --dist loadfile --no-loadscope-reorder

search.seeds = HYPOTHESIS_PROFILE=explore $(BIN)/pytest tests -q -n $(CORES) --dist worksteal --timeout 1200 $(ARGS)
search.histories = HYPOTHESIS_PROFILE=explore $(BIN)/pytest integration/backup/stateful $(INTEGRATION) $(ARGS)
search.chaos = $(BIN)/python -m integration.consensus.chaos --seeds 20 --rounds 3 --jobs $(CORES) $(ARGS)
search.simulation = $(BIN)/python -m tests.sim --start $(SEED) --seeds 200 --jobs $(CORES) $(ARGS)
search.faults = $(BIN)/pytest integration $(INTEGRATION) -m "not alone and not release" --real-starts --rounds 20 $(ARGS)
needs.faults = $(STORES)
search.pauses = $(BIN)/python -m integration.kit.faults.random_pauses $(SEED) \
	$(BIN)/pytest integration $(INTEGRATION) -m "not extended and not release" --seed $(SEED) $(ARGS)
search.soak = $(BIN)/pytest integration/server/test_soak.py -s --timeout 0 --soak-seconds 600 $(ARGS)
search.fuzz = $(BIN)/python -m tests.fuzz --seconds 300 $(ARGS)
needs.fuzz = $(VENV)/.extra-fuzz
search.shipped = $(BIN)/pytest integration/shipped -o python_files='search_*.py' $(ARGS)

checkout = $(or $($1),$(error $1 must name a checkout: see "Conformance" in CONTRIBUTING.md))
define search.upstream
$(BIN)/python -m tests.consensus.vectors "$(call checkout,RAFT_SOURCE)"
$(BIN)/python -m integration.reql.conformance polyglot "$(call checkout,RETHINKDB_SOURCE)/test/rql_test/src"
endef

CAPPED := greenlet rethinkdb rocksdict twisted uvloop
define search.newest
rm -rf build/newest
$(MAKE) VENV=build/newest CONSTRAINTS= build/newest/.tools
build/newest/bin/python -m pip install --disable-pip-version-check --no-warn-conflicts --upgrade $(CAPPED)
$(MAKE) VENV=build/newest CONSTRAINTS= IN= test check
endef
