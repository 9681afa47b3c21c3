# `make figures` measures every published table, in plain Python; `make figures-NAME` measures one.
# Run it on an idle machine. Each output goes to build/figures/NAME.txt, below the machine and commit.
# The commands with --page rewrite their pages; copy the other figures by hand.

FIGURES ?= outages failover speed service-level limit return web-workers light-load work table-kinds \
    embedded shared-store dynamodb jobs growth space paper shop catalog $(if $(CASSANDRA_HOME),cassandra)
ROUNDS ?= 3
ROUND_SECONDS ?= 5
# The search for the service level's limit starts here; lower it if a version misses the first rate.
LIMIT_RATE ?= 310
IN_ROUNDS = --rounds $(ROUNDS) --seconds $(ROUND_SECONDS)
MEASURE := $(BIN)/dynamo-bench
TO_STORES_PAGE := --page docs/internals/other-stores.md

# docs/internals/other-stores.md, and the README
FIGURE.outages = $(MEASURE) peers --outages $(TO_STORES_PAGE)
FIGURE.failover = $(MEASURE) peers --failover --only dynamo-kv,redis,etcd --rounds $(ROUNDS) $(TO_STORES_PAGE)
FIGURE.speed = $(MEASURE) peers --only dynamo-kv,strong,redis,etcd --workloads put,get $(IN_ROUNDS) $(TO_STORES_PAGE)
FIGURE.cassandra = $(MEASURE) peers --only dynamo-kv,cassandra --cassandra-home $(CASSANDRA_HOME) \
    --workloads put,get --keys 5000 $(IN_ROUNDS)

# docs/internals/benchmarks.md, and the README
FIGURE.service-level = $(MEASURE) behind --events
FIGURE.limit = $(MEASURE) behind --events --find-limit --release $(RELEASE) --rate $(LIMIT_RATE) \
    --keys 50000 --seconds 10 --runs 1
FIGURE.return = $(MEASURE) behind --hints --keys 25000 --release $(RELEASE)
FIGURE.web-workers = $(MEASURE) sync --web-workers 8 --compiled $(SHIPPED) $(IN_ROUNDS)
FIGURE.light-load = $(MEASURE) compare --release $(RELEASE) --light $(IN_ROUNDS)
FIGURE.work = for nodes in '' --nodes=3 --nodes=12; do $(BIN)/python tools/count_work.py $$nodes || exit; done
FIGURE.table-kinds = $(MEASURE) strong --cpu --value-bytes 400 $(IN_ROUNDS)
FIGURE.embedded = $(MEASURE) sync --embedded $(IN_ROUNDS)
FIGURE.shared-store = $(MEASURE) sync --embedded --web-workers 4 $(IN_ROUNDS)
FIGURE.dynamodb = $(MEASURE) dynamodb --only-mix $(IN_ROUNDS)
FIGURE.jobs = $(MEASURE) behind --job all

# docs/performance.md, docs/reference/sizing.md and docs/internals/paper.md
FIGURE.growth = $(MEASURE) growth --simulated '' --seconds $(ROUND_SECONDS)
FIGURE.space = $(MEASURE) space --keys 50000 && $(MEASURE) space --keys 50000 --compress
FIGURE.paper = $(MEASURE) paper all $(IN_ROUNDS) --page docs/internals/paper.md

# docs/internals/shop-testing.md and docs/shop/catalog.md
FIGURE.shop = $(MEASURE) shoppers --rate 56 --seconds 60 --no-climb
FIGURE.catalog = $(BIN)/python tools/catalog_scale --quick 50000

.PHONY: figures

# One at a time, and past a command that fails or misses its target.
figures:
	@$(MAKE) --no-print-directory --jobs=1 --keep-going $(FIGURES:%=figures-%)

figures-web-workers: $(SHIPPED)/.built

figures-%: peers-extra
	$(if $(FIGURE.$*),,$(error no figure is named $*; choose from $(FIGURES)))
	@mkdir -p build/figures
	@$(BIN)/python -c 'from dynamo_bench.harness.machine import *; print(machine_facts())' >build/figures/$*.txt
	($(FIGURE.$*)) >>build/figures/$*.txt 2>&1
