# The simulators, the fuzzer and the chaos drills.

# $(call flag,NAME,--option) gives the option for NAME=1, and nothing for NAME=0.
flag = $(if $(filter-out 0 1,$($1)),$(error $1 must be 0 or 1),$(if $(filter 1,$($1)),$2))
# $(call refuse,NAME...) stops a target that was given an option of another one.
refuse = $(foreach name,$1,$(if $(findstring command,$(origin $(name))),$(error $@ has no option $(name))))

.PHONY: sim fuzz sim-shop sim-transactions chaos chaos-dynamodb chaos-regions chaos-shop lifecycle soak

# 5,000 seeds take hours; docs/internals/testing.md has the options. Fewer: SEEDS=150; one: SEED=42;
# new ones for a limited time: FIRST=100000 MINUTES=60.
sim: $(INSTALLED)
	PYTHONPATH=tests/support $(BIN)/python -m scenarios.cluster_simulation $(strip $(SEED:%=--seed %) $(SEEDS:%=--seeds %) \
	    $(FIRST:%=--first %) $(MINUTES:%=--minutes %) $(ONLY:%=--only %) $(JOBS:%=--jobs %) \
	    $(call flag,REGIONS,--regions) $(call flag,TRACE,--trace) $(call flag,SHRINK,--shrink))

# Coverage-guided fuzzing of the handshake, the frames, a node's connection and the DynamoDB parsers, in one process.
FUZZ_SECONDS ?= 30
# atheris rewrites bytecode, and refuses Python 3.15.
FUZZ_PYTHON ?= python3.14
FUZZ_VENV := build/fuzz-venv
fuzz:
	[ -x $(FUZZ_VENV)/bin/pip ] || $(FUZZ_PYTHON) -m venv $(FUZZ_VENV)
	$(FUZZ_VENV)/bin/pip install --quiet --no-compile --disable-pip-version-check --ignore-requires-python $(LOCKED_WHEELS) \
	    -e '.[dynamodb,fuzz,tracing]'
	for target in handshake frames connection; do \
	    $(FUZZ_VENV)/bin/python tests/fuzz/run_fuzzer.py $$target build/fuzz/$$target -max_total_time=$(FUZZ_SECONDS) || exit; done
	for target in value expression partiql; do \
	    $(FUZZ_VENV)/bin/python tests/fuzz/run_ddb_fuzzer.py $$target build/fuzz/$$target -max_total_time=$(FUZZ_SECONDS) || exit; done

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
	PYTHONPATH=tests/support $(BIN)/python -m scenarios.transaction_simulation $(JOBS:%=--jobs %) $(call flag,REGIONS,--regions) \
	    $(if $(SEED),--first $(SEED) --seeds 1,--seeds $(SEEDS) $(FIRST:%=--first %))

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
lifecycle: $(INSTALLED)
	$(BIN)/dynamo-bench lifecycle $(if $(SEED),--seed $(SEED),--sequences 4) $(if $(RELEASE),--release $(RELEASE))
	$(BIN)/dynamo-bench lifecycle --regions $(if $(SEED),--seed $(SEED),--sequences 2) $(if $(RELEASE),--release $(RELEASE))

# Five secured nodes for an hour, with faults and backups; their resources must level off. Longer: MINUTES=240.
soak: $(INSTALLED)
	$(BIN)/dynamo-bench lifecycle --soak $(or $(MINUTES),60) --patience 300 $(if $(SEED),--seed $(SEED))
