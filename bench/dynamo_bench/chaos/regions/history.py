"""The drill's tables, and what its clients record. Times are those of the monotonic clock."""

from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from dynamo.testing.checkers.register_model import RegisterCall
from dynamo_bench.chaos.load.journal import JournalEntry, Status
from dynamo_bench.chaos.regions.cluster import EVERYWHERE, NODES_PER_REGION, place_globally
from dynamo_bench.chaos.regions.schedule import DrillSchedule
from dynamo_bench.chaos.transactions.history import History

BASKET, PROFILE, TALLY = "basket", "profile", "tally"
"""Local tables: siblings, lww and CRDT."""
LEDGER, STOCK, PAYMENTS = "ledger", "stock", "payments"
"""Global tables: siblings, strong and transactional."""
CARDS = "cards"
"""Kept in one region."""
CANARY = b"canary-4929-0000-resident"

KEYS = 40
"""Per table that the clients share for puts and deletes."""
GROUPS = 4
"""Of accounts in the transaction workload."""
UNITS = 8
"""The stock of each article."""
HOT_COUNTER = "hot"
DIGIT_BASE = 4
"""An increment of any other counter adds 1 to a digit of its own, which so counts its effects."""

Service = Literal["local", "global", "strong", "transaction"]
SERVICES: tuple[Service, ...] = ("local", "global", "strong", "transaction")
Kind = Literal[Service, "increment", "sale"]


def define_tables(schedule: DrillSchedule) -> dict[str, Any]:
    """Return the tables of cluster.yml. Clients create the transactional ones."""
    majority = place_globally(schedule.order)
    tables: dict[str, dict[str, Any]] = {
        BASKET: {"regions": EVERYWHERE},
        PROFILE: {"regions": EVERYWHERE, "conflict_rule": "lww"},
        TALLY: {"regions": EVERYWHERE, "conflict_rule": "crdt"},
        LEDGER: {"regions": majority, "quorum": "global"},
        STOCK: {"regions": majority, "conflict_rule": "strong"},
        CARDS: {"regions": {schedule.residence: NODES_PER_REGION}},
    }
    return {name: {"id": id, **table} for id, (name, table) in enumerate(tables.items(), 1)}


class Attempt(NamedTuple):
    """A write whose effect can be counted afterwards."""

    kind: Kind
    """A service's write creates an item of its own."""
    key: str
    value: int
    """The amount of an increment, or the order number of a sale."""
    began: float
    ended: float
    status: Status


@dataclass
class ClientHistory:
    """Everything that one region's client did."""

    steps: list[JournalEntry] = field(default_factory=list)
    attempts: list[Attempt] = field(default_factory=list)
    registers: dict[str, list[RegisterCall]] = field(default_factory=lambda: defaultdict(list))
    transactions: History = field(default_factory=lambda: History(GROUPS))
    regions: list[tuple[float, str | None]] = field(default_factory=list)
    """Samples of the region that served it."""
    errors: list[str] = field(default_factory=list)
    """Errors that an outage does not explain."""


FinalValues = dict[str, dict[str, Any]]
"""By kind and key, after convergence: a counter's value, an article's orders, the charges on both
items of a payment, or how often another item was created."""
