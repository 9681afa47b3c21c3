# Wheels, and builds with the compiled core.

# Builds with the compiled core, by optimization level: 3 is shipped and benchmarked; 0 builds
# five times faster and is tested.
BUILDS := .compiled
SHIPPED := $(BUILDS)/3
TESTED := $(BUILDS)/0
SOURCES := setup.py $(shell find dynamo node client bench services protos -name '*.py')

.PHONY: wheel portable-wheel compiled

# The wheel for production, in dist/. Compiling takes about six minutes; without a compiler the wheel
# is pure Python.
wheel: export PIP_CONSTRAINT = requirements.lock
wheel: | $(BIN)/pip
	@$(CHECK_VENV)
	@rm -rf dist/dynamo_kv-*.whl build/lib build/$${DYNAMO_OPTIMIZE:-3}
	@if $(HAS_COMPILER); then export DYNAMO_COMPILE=1; echo "Compiling the core; this takes some minutes."; \
	    else unset DYNAMO_COMPILE; echo "No C compiler or no Python headers: building the slower pure Python wheel."; \
	    echo "For the compiled one, install gcc and the headers of this Python, and repeat."; fi; \
	    $(BIN)/pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir dist .
	@echo "Install it with: pip install '$$(echo dist/dynamo_kv-*.whl)[node]'"

# The compiled wheel for other Linux machines, in dist/portable/. auditwheel fails if it needs a newer
# glibc than MANYLINUX has. WHEEL=FILE checks a wheel that is built already.
MANYLINUX ?= manylinux_2_28_$(shell uname -m)
portable-wheel: $(if $(WHEEL),,wheel) | $(BIN)/pip
	@$(PIP_INSTALL) 'auditwheel>=6' patchelf
	PATH="$(CURDIR)/$(BIN):$$PATH" auditwheel repair --plat $(MANYLINUX) --wheel-dir dist/portable $(or $(WHEEL),dist/dynamo_kv-*.whl)

# Builds outside the source tree; setup.py explains why.
compiled: $(SHIPPED)/.built

HAS_COMPILER = echo '\#include <Python.h>' | \
    cc -E -o /dev/null -I "$$($(BIN)/python -c 'import sysconfig; print(sysconfig.get_path("include"))')" - 2>/dev/null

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
