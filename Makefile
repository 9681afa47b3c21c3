define HELP
make run        Start the cluster of cluster.yml
make shop       Start the shop on that cluster, or on its own store
make test       Run ruff and the short test suite
make test-all   Run the long tests too, a rolling upgrade and the drills
make check      Run ruff and mypy
make sim        Simulate clusters under faults; SEEDS=150 runs fewer
make chaos      Kill, stop and partition real nodes under load
make bench      Run the benchmarks, and compare with the last release
make wheel      Build the wheel for production, in dist/
make docs       Build the manual as a site
make generate   Rewrite the generated code and reference pages
make clean      Remove .venv, builds and caches, but no data

The other targets are in tools/make; see docs/internals/testing.md.
endef

# The last release, for upgrade tests and benchmarks.
RELEASE ?= 06d3289
# As in .python-version.
PYTHON_VERSION := 3.15
# Distributions optimize their build of Python, and pyenv by default does not.
PYTHONS = /usr/bin/python$(PYTHON_VERSION) python$(PYTHON_VERSION) python3
PYTHON ?= $(shell for python in $(PYTHONS); do \
    $$python -c "import ensurepip; $(CHECK_VERSION)" 2>/dev/null && echo $$python && exit; done; echo python3)
CHECK_VERSION := import sys; sys.exit(sys.version_info < (3, 15))
CHECK_VENV = $(BIN)/python -c '$(CHECK_VERSION)' || { echo "make: $(VENV) needs Python $(PYTHON_VERSION) or later; run make clean."; exit 1; }
VENV := .venv
BIN := $(VENV)/bin
INSTALLED := $(VENV)/.installed
RUNNABLE := $(VENV)/.runnable
SHOP_INSTALLED := $(VENV)/.shop

.PHONY: run shop help generate docs protos clean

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

help:
	@:$(info $(HELP))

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
LOCKED_WHEELS := --only-binary :all: --no-binary localstripe -c requirements.lock
LOCKED = $(LOCKED_WHEELS) -e '.[$(EXTRA)]'

# CI tries uv first, which saves a minute. It ignores pip's configuration, so users get pip.
$(RUNNABLE): EXTRA := node
$(SHOP_INSTALLED): EXTRA := shop
$(INSTALLED): EXTRA := dev
$(RUNNABLE) $(SHOP_INSTALLED) $(INSTALLED): pyproject.toml requirements.lock | $(BIN)/pip
	@$(CHECK_VENV)
	@echo "Installing into $(VENV); the first time takes a minute or two."
	@{ [ -n "$$CI" ] && $(PIP_INSTALL) uv && $(BIN)/uv pip install --quiet --python $(VENV) $(LOCKED); } || \
	    $(PIP_INSTALL) $(LOCKED) 2>$(VENV)/locked.log || { \
	    if [ -n "$$CI" ]; then cat $(VENV)/locked.log; exit 1; fi; \
	    echo "The locked versions did not install from wheels ($(VENV)/locked.log); trying others."; \
	    echo "That may need a C compiler. The supported version of Python is $(PYTHON_VERSION)."; \
	    $(PIP_INSTALL) --prefer-binary -e '.[$(EXTRA)]'; }
	@touch $(RUNNABLE) $(if $(filter dev,$(EXTRA)),$(SHOP_INSTALLED)) $@

$(BIN)/pip:
	@$(PYTHON) -c '$(CHECK_VERSION)' || { \
	    echo "make: $(PYTHON) is missing or older than $(PYTHON_VERSION); choose another: make PYTHON=/path/to/python ..."; exit 1; }
	@$(PYTHON) -m venv $(VENV)

clean:
	rm -rf $(VENV) .compiled build dist *.egg-info .mypy_cache .pytest_cache .ruff_cache .hypothesis

include $(addprefix $(dir $(lastword $(MAKEFILE_LIST)))tools/make/,build.mk tests.mk faults.mk bench.mk figures.mk)
