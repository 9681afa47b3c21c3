"""Tables, JSON and the Markdown section of the outage comparison."""

from collections.abc import Sequence

from dynamo_bench.performance.other_stores.adapter import TIMEOUT_S
from dynamo_bench.performance.other_stores.outages.comparison import (
    ATTEMPTS,
    FAILOVER_S_MAX,
    HOSTS,
    OUTAGES,
    SETTLE_S,
    Counts,
    OutageResult,
)
from dynamo_bench.performance.paper.document import Column, Table


def build_tables(results: Sequence[OutageResult]) -> list[Table]:
    variants = {each.variant.name: each.variant for each in results}
    cells = {(each.variant.name, each.down): _format_shares(each.counts) for each in results}
    return [
        Table(
            "Reads / updates / puts that succeed, in percent, rounded down",
            [Column("store"), *(Column(f"{down} of {len(HOSTS)} down", "s") for down in OUTAGES)],
            [[name, *(cells.get((name, down)) for down in OUTAGES)] for name in variants],
        ),
        Table(
            "Outage settings",
            [*map(Column, ("store", "settings", "what it gives up"))],
            [[name, each.settings, each.gives_up] for name, each in variants.items()],
        ),
    ]


def build_json(results: Sequence[OutageResult]) -> list[dict[str, object]]:
    return [
        {"store": variant.name, "down": down, **counts._asdict()}
        for down, variant, counts in results
    ]


def describe_method(keys: int) -> str:
    return (
        "`dynamo-bench peers --outages` counts the requests that succeed while some of a store's "
        "five machines are down. Each machine is a group of local processes. For each outage, "
        f"new servers store {keys:,} items, and the machines are then killed at the same moment. "
        f"The count begins after {SETTLE_S:g} s, or up to {FAILOVER_S_MAX:g} s later if the store "
        "takes no writes yet, so it leaves out the [pause of a failover](#failover). No operator "
        "intervenes, for example to promote a Redis replica.\n\n"
        "Every item is read, then updated, and then put. A *read* succeeds only if it returns "
        "the value from before the outage. An *update* reads the item and then writes it, and a "
        "*put* only writes it. Both succeed if the write is acknowledged, which needs at least "
        f"two servers in every store. Each call gets {ATTEMPTS} attempts of {TIMEOUT_S:g} s. The "
        "clients of etcd and Redis contact only the machines that stay up.\n\n"
        "etcd and Redis keep five copies of each item, and dynamo-kv keeps three by default. Its "
        "nodes have no zones here, so any three of them hold all copies of about a tenth of the "
        "items. With three zones, that share is a quarter for some outages, and zero for the rest."
    )


def _format_shares(counts: Counts) -> str:
    successes = counts.reads, counts.updates, counts.puts
    return " / ".join(str(100 * each // counts.items) for each in successes)
