# make run         starts the cluster of cluster.yml
# make shop        starts the shop on that cluster, or on its own store if the cluster is not running
#
# make test        after each edit: lint, the quick tests, and a sample of each guarantee and interface
# .ci/run          for each change: that, mypy, the docs, and every other test function that is not `long`
# make test-all    after a protocol change: that, a case of every `long` test, an upgrade, new seeds and the drills
# .ci/nightly      every case, every release, the compiled core and the tests that need other programs
#
# CONTRIBUTING.md has their times, and docs/internals/testing.md the other targets.

# The first Python that is an optimized build, or else the first that works. Distributions optimize theirs, and pyenv by
# default does not. CI tests the distribution's, which is the oldest.
PYTHONS := $(if $(CI),/usr/bin/python3) python3 /usr/bin/python3 python3.15 python3.14 python3.13 python3.12 python3.11
IS_OPTIMIZED := sys.base_prefix == "/usr" or "--enable-optimizations" in sysconfig.get_config_var("CONFIG_ARGS")
PYTHON ?= $(shell for wanted in '$(IS_OPTIMIZED)' True; do for python in $(PYTHONS); do \
    $$python -c "import ensurepip, sys, sysconfig; assert $$wanted; $(CHECK_VERSION)" 2>/dev/null && echo $$python && exit; \
    done; done; echo python3)
CHECK_VERSION := import sys; sys.exit(sys.version_info < (3, 11))
VENV := .venv
BIN := $(VENV)/bin
INSTALLED := $(VENV)/.installed
RUNNABLE := $(VENV)/.runnable
SHOP_INSTALLED := $(VENV)/.shop
LOWEST := build/lowest
# The newest supported Python, which production is advised to use, has an environment of its own.
NEWEST_PYTHON ?= python3.14
NEWEST := build/newest
ON_NEWEST := --no-print-directory VENV=$(NEWEST) BUILDS=.compiled/newest
# Builds with the compiled core, by optimization level: 3 is shipped and benchmarked; 0 builds
# five times faster and is tested.
BUILDS := .compiled
SHIPPED := $(BUILDS)/3
TESTED := $(BUILDS)/0
COMPILED_TESTED := tests/unit/dynamo tests/unit/dynamo_client tests/unit/dynamo_ddb tests/guarantees/scenarios \
    $(addprefix tests/,properties/test_kernel_fuzz.py guarantees/durability/test_killed_processes.py guarantees/known_outcomes/test_outcome_resolution.py)
CLIENT_TESTED := tests/unit/dynamo_client tests/unit/dynamo/test_compiled_core.py tests/integration/client/test_suspended_client.py
LOWEST_TESTED := tests/compatibility tests/integration/manual/test_docs_examples.py \
    $(addprefix tests/unit/,dynamo/storage dynamo/wire dynamo_bench dynamo_client dynamo_node dynamo_shop)
# Tests of modules that are not compiled.
UNCOMPILED := $(addprefix tests/unit/dynamo/,membership process testing ring/test_placement.py) \
    $(wildcard tests/unit/dynamo_client/cli/test_cli_*.py) tests/unit/dynamo_client/transfer/test_transfer.py
# Chooses the cases of costly tests, and the new seeds; see tests/support/rotation.py. `all` runs every case.
COMMIT := $(or $(shell git rev-parse --short=8 HEAD 2>/dev/null),0)
export ROTATION := $(or $(ROTATION),$(COMMIT))
ROTATED_SEED = $(shell echo '$(patsubst all,$(COMMIT),$(ROTATION))' | cksum | cut -d ' ' -f 1)
# At most one worker for each core.
WORKERS := $(or $(WORKERS),$(shell getconf _NPROCESSORS_ONLN | awk '{ print $$1 < 2 ? $$1 : 2 }'))
UPGRADE = tests/upgrade/test_rolling_upgrade.py::test_upgrade_roll_back_and_finalize_without_a_failed_operation
HAS_RELEASE = $(shell git cat-file -e '$(RELEASE)^{commit}' 2>/dev/null && echo yes)
HAS_NEWEST = $(shell $(NEWEST_PYTHON) -c 'print("yes")' 2>/dev/null)
FAST := tests/architecture tests/guarantees $(addprefix tests/unit/,dynamo dynamo_client dynamo_node)
SOURCES := setup.py $(shell find dynamo node client bench services protos -name '*.py')
# Runs a stage, and prints how long it took.
TIMED = bash -c 'echo "$$0: started"; "$$@"; status=$$?; echo "$$0: took $$SECONDS s"; \
    [ $$status = 0 ] || echo "$$0: failed; repeat it with: make $(patsubst newest,on-newest,$@) ROTATION=$(ROTATION)"; exit $$status' $@
# Runs targets one after another, and prints their total time.
IN_TURN = $(TIMED) $(MAKE) --no-print-directory -j 1
PYTEST_STAGE = -q -n $(WORKERS) --dist worksteal --rotation $(ROTATION) --junit-xml build/reports/$@.xml
PYTEST_COMPILED = DYNAMO_COMPILED=1 PYTHONPATH=$(CURDIR)/$(TESTED) $(TIMED) $(BIN)/python -P $(BIN)/pytest \
    $(PYTEST_STAGE) -p no:cacheprovider -o pythonpath=tests/support
SECONDS_PER_CELL ?= 10
# $(call flag,NAME,--option) gives the option for NAME=1, and nothing for NAME=0.
flag = $(if $(filter-out 0 1,$($1)),$(error $1 must be 0 or 1),$(if $(filter 1,$($1)),$2))
# $(call refuse,NAME...) stops a target that was given an option of another one.
refuse = $(foreach name,$1,$(if $(findstring command,$(origin $(name))),$(error $@ has no option $(name))))

# The tests start hundreds of processes, which start faster from bytecode.
unexport PYTHONDONTWRITEBYTECODE

# tests/support/stages.py assigns each test to one of these.
STAGES := short-virtual short-real virtual real newest processes operations long-virtual long-real exclusive

.PHONY: $(STAGES) run shop wheel portable-wheel test test-ci test-rest test-all test-system test-operations test-long static upgrade new-seeds drills essential foreground peers-extra test-external test-fast test-upgrade test-lowest test-newest test-newest-compiled quick compiled-client generate docs background check tidy types on-newest compiled test-compiled test-compiled-if-possible compiler fuzz sim sim-shop sim-transactions chaos chaos-dynamodb chaos-regions chaos-shop lifecycle bench bench-shop bench-million paper peers kernel data protos clean

# ARGS takes further options of `dynamo-node up`. With --no-restart, `up` exits with 1 if a node has ended early.
# That option is for killing nodes on purpose, so make then reports no error after Ctrl-C.
run: $(RUNNABLE)
	@$(if $(filter --no-restart,$(ARGS)),trap 'exit 0' INT;) \
	    $(BIN)/dynamo-node up --config cluster.yml --data data $(if $(filter --verbose,$(ARGS)),,--quiet) $(ARGS)

# ARGS takes further options of `dynamo-shop up`. On the cluster, the shop's keys are kept beside the nodes' data.
shop: CLUSTER = $(or $(DYNAMO_SEEDS),$(LOCAL_SEEDS))
shop: LOCAL_SEEDS := 127.0.0.1:7400,127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
shop: $(SHOP_INSTALLED)
	@if $(BIN)/dynamo --seeds '$(CLUSTER)' ring >/dev/null 2>&1; then set -- --seeds '$(CLUSTER)' --data data/shop; \
	    else echo "No cluster answers at $(CLUSTER), so this is a separate shop with its own store."; fi; \
	    exec $(BIN)/dynamo-shop up "$$@" $(ARGS)

# The wheel for production, in dist/. Compiling takes about six minutes; without a compiler the wheel
# is pure Python.
wheel: export PIP_CONSTRAINT = requirements.lock
wheel: | $(BIN)/pip
	@rm -rf dist/dynamo_kv-*.whl build/lib build/$${DYNAMO_OPTIMIZE:-3}
	@if $(HAS_COMPILER); then export DYNAMO_COMPILE=1; echo "Compiling the core; this takes some minutes."; \
	    else unset DYNAMO_COMPILE; echo "No C compiler or no Python headers: building the slower pure Python wheel."; \
	    echo "For the compiled one, install them (Debian: apt-get install gcc python3-dev) and repeat."; fi; \
	    $(BIN)/pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir dist .
	@echo "Install it with: pip install '$$(echo dist/dynamo_kv-*.whl)[node]'"

# The compiled wheel for other Linux machines, in dist/portable/. auditwheel fails if it needs a newer
# glibc than MANYLINUX has. WHEEL=FILE checks a wheel that is built already.
MANYLINUX ?= manylinux_2_28_$(shell uname -m)
portable-wheel: $(if $(WHEEL),,wheel) | $(BIN)/pip
	@$(PIP_INSTALL) 'auditwheel>=6' patchelf
	PATH="$(CURDIR)/$(BIN):$$PATH" auditwheel repair --plat $(MANYLINUX) --wheel-dir dist/portable $(or $(WHEEL),dist/dynamo_kv-*.whl)

test:
	+@$(IN_TURN) tidy short-virtual short-real

# What .ci/run runs after it has installed the programs.
test-ci:
	+@$(IN_TURN) test test-rest test-system operations

test-all:
	+@$(IN_TURN) test-ci upgrade test-long new-seeds drills

test-rest:
	@$(MAKE) --no-print-directory -j 1 static virtual real on-newest

# These have no deadlines, so they run side by side.
static: $(INSTALLED)
	@$(MAKE) --no-print-directory -j $(WORKERS) types docs $(if $(HAS_NEWEST),$(NEWEST)/.prepared)

test-system: compiler
	@$(MAKE) --no-print-directory processes

# A ring change, workers, a continuous backup and a rolling upgrade from RELEASE, on real processes.
test-operations:
	@$(MAKE) --no-print-directory -j 1 operations upgrade

test-long:
	@$(MAKE) --no-print-directory -j 1 long-virtual long-real exclusive

test-fast: tidy
	$(BIN)/pytest -q -m 'not (slow or long or integration)' -n $(WORKERS) --dist worksteal $(FAST)

exclusive: override WORKERS := 0
exclusive: SELECTION = $(if $(filter all,$(ROTATION)),,--deselect $(UPGRADE))
$(STAGES): $(INSTALLED)
	@$(TIMED) $(BIN)/pytest $(PYTEST_STAGE) --stage $@ $(SELECTION)

on-newest: $(if $(HAS_NEWEST),$(NEWEST)/.prepared)
	@[ -n "$(HAS_NEWEST)" ] || echo "$(NEWEST_PYTHON) is missing, so the stage newest runs on the Python of $(VENV)."
	@$(MAKE) $(if $(HAS_NEWEST),$(ON_NEWEST),--no-print-directory) newest

upgrade: $(INSTALLED)
	@$(if $(HAS_RELEASE),$(TIMED) $(BIN)/pytest -q '$(UPGRADE)[$(RELEASE)]',echo "Skipped: the rolling upgrade needs the commit $(RELEASE); use a full clone.")

new-seeds:
	+@$(IN_TURN) sim FIRST=$(ROTATED_SEED) SEEDS=20

drills:
	+@$(IN_TURN) chaos-dynamodb chaos-shop SEED=$(ROTATED_SEED)

# Tests against other programs; docs/internals/testing.md lists them.
test-external: $(INSTALLED)
	@$(TIMED) $(BIN)/pytest -q -m external

# Upgrade a cluster from each release under load; needs the git history.
test-upgrade: $(INSTALLED)
	$(BIN)/pytest -q -s tests/upgrade

# Test the code that calls libraries against their lowest declared versions. Needs Python 3.11.
test-lowest:
	python3.11 -m venv --clear $(LOWEST)
	$(LOWEST)/bin/pip install --quiet --disable-pip-version-check uv
	$(LOWEST)/bin/uv pip install --python $(LOWEST) --resolution lowest-direct -r pyproject.toml \
	    --extra node --extra shop --extra bench --extra parquet --extra examples --extra stripe -e .
	$(LOWEST)/bin/uv pip install --quiet --python $(LOWEST) hypothesis localstripe pytest-xdist
	$(LOWEST)/bin/pytest -q -m 'not long' -n 2 -W ignore::DeprecationWarning $(LOWEST_TESTED)

# amazon.ion has no wheel for this Python, and these tests do not need it.
$(NEWEST)/.prepared: EXTRA := dev
$(NEWEST)/.prepared: pyproject.toml requirements.lock
	[ -x $(NEWEST)/bin/pip ] || $(NEWEST_PYTHON) -m venv $(NEWEST)
	$(NEWEST)/bin/pip install --quiet --disable-pip-version-check uv
	echo amazon.ion >$(NEWEST)/excluded.txt
	$(NEWEST)/bin/uv pip install --quiet --python $(NEWEST) --excludes $(NEWEST)/excluded.txt $(LOCKED)
	@touch $(NEWEST)/.installed $@

# The quick tests on the newest Python. The architecture tests only read the source.
test-newest: $(NEWEST)/.prepared
	@$(MAKE) $(ON_NEWEST) quick

quick: $(INSTALLED)
	@$(TIMED) $(BIN)/pytest $(PYTEST_STAGE) -m 'not (slow or long or integration)' $(filter-out tests/architecture,$(FAST))

# The client's tests on the build that production runs. Warnings are errors, in child processes too.
test-newest-compiled: $(NEWEST)/.prepared
	@$(MAKE) $(ON_NEWEST) compiled-client

compiled-client: $(TESTED)/.built
	@PYTHONWARNINGS=error $(PYTEST_COMPILED) -m 'not long' $(CLIENT_TESTED)

foreground: $(INSTALLED)
	@$(MAKE) --no-print-directory -j 1 real essential

background: $(INSTALLED)
	@$(MAKE) --no-print-directory -j 1 types docs virtual

# The process tests of the guarantees and of released data, which `processes` includes.
essential: $(INSTALLED)
	@$(TIMED) $(BIN)/pytest $(PYTEST_STAGE) --stage processes tests/guarantees tests/integration/chaos/test_chaos.py tests/compatibility/test_released_data.py

check: tidy types

tidy: $(INSTALLED)
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .

types: $(INSTALLED)
	@$(TIMED) $(BIN)/mypy --num-workers $(WORKERS)

# 5,000 seeds take hours; docs/internals/testing.md has the options. Fewer: SEEDS=150; one: SEED=42;
# new ones for a limited time: FIRST=100000 MINUTES=60.
sim: $(INSTALLED)
	PYTHONPATH=tests/support $(BIN)/python -m cluster_simulation $(strip $(SEED:%=--seed %) $(SEEDS:%=--seeds %) \
	    $(FIRST:%=--first %) $(MINUTES:%=--minutes %) $(ONLY:%=--only %) $(JOBS:%=--jobs %) \
	    $(call flag,REGIONS,--regions) $(call flag,TRACE,--trace) $(call flag,SHRINK,--shrink))

# Coverage-guided fuzzing of the handshake, the frames, a node's connection and the DynamoDB parsers, in one process.
FUZZ_SECONDS ?= 30
fuzz: $(INSTALLED)
	$(BIN)/pip install --quiet --disable-pip-version-check -c requirements.lock -e '.[dev,fuzz]'
	for target in handshake frames connection; do \
	    $(BIN)/python tests/fuzz/run_fuzzer.py $$target build/fuzz/$$target -max_total_time=$(FUZZ_SECONDS) || exit; done
	for target in value expression partiql; do \
	    $(BIN)/python tests/fuzz/run_ddb_fuzzer.py $$target build/fuzz/$$target -max_total_time=$(FUZZ_SECONDS) || exit; done

# The shop's services in virtual time, 2,000 schedules; docs/internals/shop-testing.md. Fewer: SEEDS=100; one: SEED=42.
sim-shop: SEEDS = 2000
sim-shop: $(INSTALLED)
	$(call refuse,FIRST MINUTES ONLY REGIONS TRACE SHRINK)
	SHOP_SEEDS=$(SEEDS) SHOP_SEED=$(SEED) $(BIN)/pytest -q $(if $(SEED),,-n $(or $(JOBS),2)) -k test_a_schedule \
	    tests/simulation/shop/test_shop_purchases.py tests/simulation/shop/test_shop_stock.py

# Transactional tables under client and node faults, 200 seeds. Fewer: SEEDS=20; one: SEED=42.
sim-transactions: SEEDS = 200
sim-transactions: $(INSTALLED)
	$(call refuse,MINUTES ONLY TRACE SHRINK)
	PYTHONPATH=tests/support $(BIN)/python -m transaction_simulation $(JOBS:%=--jobs %) $(call flag,REGIONS,--regions) \
	    $(if $(SEED),--first $(SEED) --seeds 1,--seeds $(SEEDS) $(FIRST:%=--first %))

# Benchmarks use the compiled core unless CORE=source.
CORE ?= compiled
MEASURED := $(if $(filter source,$(CORE)),$(INSTALLED),$(SHIPPED)/.built)
BENCH := $(if $(filter source,$(CORE)),,PYTHONPATH=$(CURDIR)/$(SHIPPED)) $(BIN)/dynamo-bench

# Each run is added to bench/history.jsonl; `dynamo-bench history` draws them. Then this code
# and RELEASE, both from source, run in paired rounds; RELEASE= omits that, as it needs the git history.
PAIRED_ROUNDS ?= 12
bench: $(MEASURED)
	$(BENCH) compare --seconds $(SECONDS_PER_CELL) --history bench/history.jsonl
	$(if $(RELEASE),$(BIN)/dynamo-bench compare --release $(RELEASE) --rounds $(PAIRED_ROUNDS) --seconds 1.5)

bench-million: $(MEASURED)
	$(BENCH) compare --keys 1000000

# Repeats the Dynamo paper's experiments in about eight minutes.
paper: $(MEASURED)
	$(BENCH) paper all --page docs/internals/paper.md

# Compares with Redis and etcd, if they are installed, and with Cassandra, if CASSANDRA_HOME is set.
COMMA := ,
peers: $(MEASURED) peers-extra
	$(BENCH) peers --only dynamo-kv,strong,redis,etcd$(if $(CASSANDRA_HOME),$(COMMA)cassandra) \
	    --page docs/internals/other-stores.md $(if $(CASSANDRA_HOME),--cassandra-home $(CASSANDRA_HOME))

peers-extra: $(INSTALLED)
	$(PIP_INSTALL) -c requirements.lock -e '.[dev,peers]'

# Real nodes killed, stopped, wiped and cut off under load; docs/internals/chaos.md. Repeat: make chaos SEED=42.
# SECURE=1 turns on TLS, authorization and encryption at rest.
chaos: $(INSTALLED)
	$(BIN)/dynamo-bench chaos $(if $(SEED),--seed $(SEED)) $(call flag,SECURE,--secure)

# Transactions, indexes, streams and snapshots through faulty DynamoDB gateways and nodes. Repeat with SEED=42.
chaos-dynamodb: $(INSTALLED)
	$(BIN)/dynamo-bench chaos-dynamodb $(if $(SEED),--seed $(SEED))

# Three regions, 80 ms apart, are partitioned, frozen and destroyed under load. Needs root. Repeat with SEED=42.
chaos-regions: $(INSTALLED)
	$(BIN)/dynamo-bench chaos-regions $(if $(SEED),--seed $(SEED))

# Buys the shop's whole stock while its processes are killed. Repeat with SEED=42.
chaos-shop: $(INSTALLED)
	$(BIN)/dynamo-bench chaos-shop $(if $(SEED),--seed $(SEED))

# A cluster's life under a checked load: four sequences, secured and not, two of which upgrade from
# RELEASE in the git history; docs/internals/chaos.md. Repeat one with SEED=42. RELEASE= omits the upgrade.
RELEASE ?= 9956933
lifecycle: $(INSTALLED)
	$(BIN)/dynamo-bench lifecycle $(if $(SEED),--seed $(SEED),--sequences 4) $(if $(RELEASE),--release $(RELEASE))
	$(BIN)/dynamo-bench lifecycle --regions $(if $(SEED),--seed $(SEED),--sequences 2) $(if $(RELEASE),--release $(RELEASE))

# Open-loop shoppers with a node killed, then at rising rates; about eight minutes.
bench-shop: $(MEASURED)
	$(BENCH) shoppers

kernel: $(INSTALLED)
	$(BIN)/python -m dynamo_bench.performance.suites.kernel

data: $(INSTALLED)
	$(BIN)/dynamo-bench data

generate: protos
	for script in tools/generate_*.py; do $(BIN)/python $$script || exit; done

# The manual as a searchable site. A broken link or anchor fails the build.
docs: $(INSTALLED)
	@$(TIMED) $(BIN)/python tools/build_site.py
	@echo "Read it with: python3 -m http.server --bind 127.0.0.1 --directory build/docs/site 8080"

protos: $(INSTALLED)
	PYTHON=$(CURDIR)/$(BIN)/python protos/generate.sh

# --no-compile halves the install time; bytecode is written on first import. localstripe, which is
# pure Python, publishes no wheel.
PIP_INSTALL := $(BIN)/pip install --quiet --no-compile --disable-pip-version-check
LOCKED = --only-binary :all: --no-binary localstripe -c requirements.lock -e '.[$(EXTRA)]'

# CI tries uv first, which saves a minute. It ignores pip's configuration, so users get pip.
$(RUNNABLE): EXTRA := node
$(SHOP_INSTALLED): EXTRA := shop
$(INSTALLED): EXTRA := dev
$(RUNNABLE) $(SHOP_INSTALLED) $(INSTALLED): pyproject.toml requirements.lock | $(BIN)/pip
	@echo "Installing into $(VENV); the first time takes a minute or two."
	@{ [ -n "$$CI" ] && $(PIP_INSTALL) uv && $(BIN)/uv pip install --quiet --python $(VENV) $(LOCKED); } || \
	    $(PIP_INSTALL) $(LOCKED) 2>$(VENV)/locked.log || { \
	    if [ -n "$$CI" ]; then cat $(VENV)/locked.log; exit 1; fi; \
	    echo "The locked versions did not install from wheels ($(VENV)/locked.log); trying others."; \
	    $(PIP_INSTALL) --prefer-binary -e '.[$(EXTRA)]'; }
	@touch $(RUNNABLE) $(if $(filter dev,$(EXTRA)),$(SHOP_INSTALLED)) $@

$(BIN)/pip:
	@$(PYTHON) -c '$(CHECK_VERSION)' || { \
	    echo "make: $(PYTHON) is missing or older than 3.11; choose another: make PYTHON=/path/to/python ..."; exit 1; }
	@$(PYTHON) -m venv $(VENV)

# Builds outside the source tree; setup.py explains why.
compiled: $(SHIPPED)/.built

HAS_COMPILER = echo '\#include <Python.h>' | \
    cc -E -o /dev/null -I "$$($(BIN)/python -c 'import sysconfig; print(sysconfig.get_path("include"))')" - 2>/dev/null

# Compiling needs a C compiler and Python's headers; CI installs them, elsewhere this is skipped.
test-compiled-if-possible: $(INSTALLED) compiler
	@if [ -n "$$CI" ] || $(HAS_COMPILER); then $(MAKE) --no-print-directory test-compiled; \
	    else echo "Skipped: the tests of the compiled core need a C compiler and Python's headers."; fi

compiler: $(INSTALLED)
	@if [ -n "$$CI" ] && [ "$$(id -u)" = 0 ] && ! $(HAS_COMPILER) && command -v apt-get >/dev/null; then \
	    apt-get update -q && apt-get install -qy --no-install-recommends gcc libc6-dev python3-dev; fi

# The core's own tests, against the wheel instead of the source.
test-compiled: $(TESTED)/.built
	@$(PYTEST_COMPILED) -m 'compiled or not (slow or long or integration)' $(COMPILED_TESTED) $(UNCOMPILED:%=--ignore=%)

$(BUILDS)/%/.built: $(INSTALLED) $(SOURCES)
	@$(HAS_COMPILER) || { echo "make: compiling needs a C compiler and Python's headers;" \
	    "make bench CORE=source measures plain Python."; exit 1; }
	@echo "Compiling the core into $(@D); it takes some minutes the first time."
	@rm -rf build/$* $(@D) && mkdir -p $(@D) && touch $(@D)/.begun
	@DYNAMO_COMPILE=1 DYNAMO_OPTIMIZE=$* $(BIN)/pip wheel --quiet --disable-pip-version-check --no-deps \
	    --no-build-isolation --wheel-dir $(@D)/wheel .
	@$(BIN)/pip install --quiet --disable-pip-version-check --no-deps --target $(@D) $(@D)/wheel/*.whl
	@git describe --always --dirty --exclude='*' >$(@D)/dynamo_bench/commit 2>/dev/null || true
	@mv $(@D)/.begun $@

clean:
	rm -rf $(VENV) .compiled build dist *.egg-info .mypy_cache .pytest_cache .ruff_cache .hypothesis
