# The test stages. docs/internals/testing.md describes the main targets.

LOWEST := build/lowest
COMPILED_TESTED := tests/unit/dynamo tests/unit/dynamo_client tests/unit/dynamo_ddb tests/guarantees/scenarios \
    $(addprefix tests/,properties/test_kernel_fuzz.py guarantees/durability/test_killed_processes.py guarantees/known_outcomes/test_outcome_resolution.py)
CLIENT_TESTED := tests/unit/dynamo_client tests/unit/dynamo/test_compiled_core.py tests/integration/client/test_suspended_client.py
LOWEST_TESTED := tests/compatibility tests/integration/manual/test_docs_examples.py \
    tests/integration/backups/test_backup_credentials.py tests/integration/grpc/test_grpc_channel_settings.py \
    $(addprefix tests/unit/,dynamo/storage dynamo/wire dynamo/test_https_export.py dynamo_bench dynamo_client dynamo_node dynamo_shop)
# Tests of modules that are not compiled.
UNCOMPILED := $(addprefix tests/unit/dynamo/,membership process testing ring/test_placement.py) \
    $(wildcard tests/unit/dynamo_client/cli/test_cli_*.py) tests/unit/dynamo_client/transfer/test_transfer.py
# Chooses the cases of costly tests, and the new seeds; see tests/support/plugins/rotation.py. `all` runs every case.
COMMIT := $(or $(shell git rev-parse --short=8 HEAD 2>/dev/null),0)
export ROTATION := $(or $(ROTATION),$(COMMIT))
ROTATED_SEED = $(shell echo '$(patsubst all,$(COMMIT),$(ROTATION))' | cksum | cut -d ' ' -f 1)
# At most one worker for each core.
WORKERS := $(or $(WORKERS),$(shell getconf _NPROCESSORS_ONLN | awk '{ print $$1 < 2 ? $$1 : 2 }'))
UPGRADE = tests/upgrade/test_rolling_upgrade.py::test_upgrade_roll_back_and_finalize_without_a_failed_operation
HAS_RELEASE = $(shell git cat-file -e '$(RELEASE)^{commit}' 2>/dev/null && echo yes)
FAST := tests/architecture tests/guarantees $(addprefix tests/unit/,dynamo dynamo_client dynamo_node)
# Runs a stage, and prints how long it took.
TIMED = bash -c 'echo "$$0: started"; "$$@"; status=$$?; echo "$$0: took $$SECONDS s"; \
    [ $$status = 0 ] || echo "$$0: failed; repeat it with: make $@ ROTATION=$(ROTATION)"; exit $$status' $@
# Runs targets one after another, and prints their total time.
IN_TURN = $(TIMED) $(MAKE) --no-print-directory -j 1
PYTEST_STAGE = -q -n $(WORKERS) --dist worksteal --rotation $(ROTATION) --junit-xml build/reports/$@.xml
PYTEST_COMPILED = DYNAMO_COMPILED=1 PYTHONPATH=$(CURDIR)/$(TESTED) $(TIMED) $(BIN)/python -P $(BIN)/pytest \
    $(PYTEST_STAGE) -p no:cacheprovider -o pythonpath=tests/support

# The tests start hundreds of processes, which start faster from bytecode.
unexport PYTHONDONTWRITEBYTECODE

# tests/support/plugins/stages.py assigns each test to one of these.
STAGES := short-virtual short-real virtual real processes operations long-virtual long-real exclusive

.PHONY: test test-ci test-all test-rest static test-system test-operations test-long test-fast $(STAGES) \
    upgrade new-seeds drills test-external test-upgrade test-lowest compiled-client \
    check-wheels check tidy types compilable compiler libev source-builds test-compiled

test:
	+@$(IN_TURN) tidy short-virtual short-real

# What .ci/run runs after it has installed the programs.
test-ci:
	+@$(IN_TURN) test check-wheels test-rest test-system operations

test-all:
	+@$(IN_TURN) test-ci upgrade test-long new-seeds drills

test-rest:
	@$(MAKE) --no-print-directory -j 1 source-builds static virtual real

# These have no deadlines, so they run side by side.
static: $(INSTALLED)
	@$(MAKE) --no-print-directory -j $(WORKERS) types docs compilable

test-system: compiler
	@$(MAKE) --no-print-directory processes

# A ring change, workers, a continuous backup and a rolling upgrade from RELEASE, on real processes.
test-operations:
	@$(MAKE) --no-print-directory -j 1 operations upgrade

test-long: libev
	@$(MAKE) --no-print-directory -j 1 long-virtual long-real exclusive

test-fast: tidy
	$(BIN)/pytest -q -m 'not (slow or long or integration)' -n $(WORKERS) --dist worksteal $(FAST)

exclusive: override WORKERS := 0
exclusive: SELECTION = $(if $(filter all,$(ROTATION)),,--deselect $(UPGRADE))
$(STAGES): $(INSTALLED)
	@$(TIMED) $(BIN)/pytest $(PYTEST_STAGE) --stage $@ $(SELECTION)

upgrade: $(INSTALLED)
	@$(if $(HAS_RELEASE),$(TIMED) $(BIN)/pytest -q '$(UPGRADE)[$(RELEASE)]',echo "Skipped: the rolling upgrade needs the commit $(RELEASE); use a full clone.")

new-seeds:
	+@$(IN_TURN) sim FIRST=$(ROTATED_SEED) SEEDS=20

drills:
	+@$(IN_TURN) chaos-dynamodb chaos-shop SEED=$(ROTATED_SEED)

# Tests against other programs; docs/internals/testing.md lists them.
test-external: $(INSTALLED)
	@$(TIMED) $(BIN)/pytest -q -m external

# Upgrade a cluster from the last release under load; needs the git history.
test-upgrade: $(INSTALLED)
	$(BIN)/pytest -q -s tests/upgrade

# Test the code that calls libraries against their lowest declared versions.
# The overrides keep the test tools from upgrading those libraries.
test-lowest:
	$(PYTHON) -m venv --clear $(LOWEST)
	$(LOWEST)/bin/pip install --quiet --disable-pip-version-check uv
	$(LOWEST)/bin/uv pip install --python $(LOWEST) --resolution lowest-direct -r pyproject.toml \
	    --extra node --extra shop --extra bench --extra parquet --extra examples --extra stripe -e .
	$(LOWEST)/bin/uv pip freeze --quiet --python $(LOWEST) --exclude-editable --exclude setuptools >$(LOWEST)/versions.txt
	$(LOWEST)/bin/uv pip install --quiet --python $(LOWEST) --overrides $(LOWEST)/versions.txt -r pyproject.toml --extra dev
	$(LOWEST)/bin/pytest -q -m 'not long' -n 2 -W ignore::DeprecationWarning -W ignore::PendingDeprecationWarning $(LOWEST_TESTED)

# The client's tests on the build that production runs. Warnings are errors, in child processes too.
compiled-client: $(TESTED)/.built
	@PYTHONWARNINGS=error $(PYTEST_COMPILED) -m 'not long' $(CLIENT_TESTED)

# Resolves what `make test` installs, from wheels only, for each platform.
PLATFORMS := x86_64-manylinux_2_28 aarch64-manylinux_2_28 aarch64-apple-darwin
check-wheels: | $(BIN)/pip
	@$(PIP_INSTALL) uv
	@status=0; for platform in $(PLATFORMS); do \
	    echo "$@: Python $(PYTHON_VERSION) on $$platform"; \
	    $(BIN)/uv pip compile --quiet --python $(BIN)/python --python-version $(PYTHON_VERSION) --python-platform $$platform \
	        $(LOCKED_WHEELS) --extra dev pyproject.toml >/dev/null || status=1; \
	    done; exit $$status

check: tidy types

tidy: $(INSTALLED)
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .

types: $(INSTALLED)
	@$(TIMED) $(BIN)/mypy --num-workers $(WORKERS)

# mypyc refuses some valid Python. This translates the core to C, but does not compile that.
compilable: $(INSTALLED)
	@DYNAMO_COMPILE=1 DYNAMO_OPTIMIZE=1 $(TIMED) $(BIN)/python setup.py --name

# amazon.ion needs a C++ compiler too. CI installs both.
HAS_COMPILERS = { $(HAS_COMPILER) && command -v c++ >/dev/null; }
compiler: $(INSTALLED)
	@if [ -n "$$CI" ] && [ "$$(id -u)" = 0 ] && ! $(HAS_COMPILERS) && command -v apt-get >/dev/null; then \
	    apt-get update -q && apt-get install -qy --no-install-recommends gcc g++ libc6-dev; fi

# cassandra-driver, of the extra `peers`, does not build without it.
libev: compiler
	@if [ -n "$$CI" ] && [ "$$(id -u)" = 0 ] && [ ! -e /usr/include/ev.h ] && command -v apt-get >/dev/null; then \
	    apt-get update -q && apt-get install -qy --no-install-recommends libev-dev; fi

# The libraries that have no wheel. Without a compiler their tests are skipped, except in CI.
source-builds: compiler
	@if [ -n "$$CI" ] || $(HAS_COMPILERS); then $(PIP_INSTALL) -c requirements.lock --group source-builds; \
	    else echo "No C and C++ compilers or no Python headers: the tests of Ion and HdrHistogram will be skipped."; fi

# The core's own tests, against the wheel instead of the source.
test-compiled: $(TESTED)/.built
	@$(PYTEST_COMPILED) -m 'compiled or not (slow or long or integration)' $(COMPILED_TESTED) $(UNCOMPILED:%=--ignore=%)
