# The benchmarks. docs/internals/benchmarks.md has their results.

SECONDS_PER_CELL ?= 10
# Benchmarks use the compiled core unless CORE=source.
CORE ?= compiled
MEASURED := $(if $(filter source,$(CORE)),$(INSTALLED),$(SHIPPED)/.built)
BENCH := $(if $(filter source,$(CORE)),,PYTHONPATH=$(CURDIR)/$(SHIPPED)) $(BIN)/dynamo-bench

.PHONY: bench bench-million paper peers peers-extra bench-shop kernel data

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

peers-extra: libev
	$(PIP_INSTALL) -c requirements.lock -e '.[dev,peers]'

# Open-loop shoppers with a node killed, then at rising rates; about eight minutes.
bench-shop: $(MEASURED)
	$(BENCH) shoppers

kernel: $(INSTALLED)
	$(BIN)/python -m dynamo_bench.performance.suites.kernel

data: $(INSTALLED)
	$(BIN)/dynamo-bench data
