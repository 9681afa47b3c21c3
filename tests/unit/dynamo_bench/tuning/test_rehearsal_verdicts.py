"""Which nodes a rehearsal kills, and what it concludes from its observations."""

from collections import Counter
from typing import Any

import pytest

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure
from dynamo.model.types import TableId
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.workloads.mixes import build_mix_profile
from dynamo_bench.tuning.rehearsal import run
from dynamo_bench.tuning.rehearsal.outages import choose_worst, list_outages
from dynamo_bench.tuning.rehearsal.results import Observation, Outcome, Request
from dynamo_bench.tuning.rehearsal.subject import Subject
from dynamo_bench.tuning.requirements import Requirements, parse_staleness, parse_tolerance
from dynamo_client import Unavailable

CART = TableConfig("cart", TableId(1))
ONE_NODE = Requirements(tolerance=parse_tolerance("1-node"))


def own(*partitions: str) -> Counter[frozenset[str]]:
    return Counter(map(frozenset, partitions))


def test_tables_share_an_outage_that_is_the_worst_for_each() -> None:
    outages = list_outages({name: name for name in "abcde"}, 2, "node")
    (worst,) = choose_worst(outages, [own("abc", "cde"), own("de"), own("abcde")])
    assert worst == ("nodes d and e", ("d", "e"))


def test_the_largest_zone_and_that_with_the_most_owners_are_both_killed() -> None:
    outages = list_outages({"x": "abc", "y": "de", "z": "f"}, 1, "zone")
    chosen = choose_worst(outages, [own("ade", "bdf")])
    assert {each.name for each in chosen} == {"zone x", "zone y"}


@pytest.mark.parametrize(
    ("observation", "strict", "available"),
    [
        (Observation(lost_newest=1), True, False),
        (Observation(lost_older=1), True, True),
        (Observation(lost_after_return=1), True, True),
        (Observation(lost_hinted=1), False, False),
    ],
)
def test_only_the_newest_writes_may_be_given_up(
    observation: Observation, strict: bool, available: bool
) -> None:
    outcome = Outcome(CART, [observation])
    assert ("loses" in outcome.find_problems(ONE_NODE)) == strict
    assert ("loses" in outcome.find_problems(ONE_NODE._replace(accepts_loss=True))) == available


def test_writes_that_were_not_read_back_are_not_counted_as_kept() -> None:
    read_back = Observation(lost_after_return=0)
    assert Outcome(CART, [read_back]).count_lost("return") == 0
    assert Outcome(CART, [read_back, Observation()]).count_lost("return") is None


async def test_an_item_that_no_read_reaches_gives_no_verdict(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Unreadable(Subject):
        def list_acknowledged(self, keys: object = None) -> list[bytes]:
            return [b"key"]

        async def is_current(self, db: object, key: bytes) -> bool:
            raise Unavailable(Failure(Code.DEADLINE_EXCEEDED))

    db: Any = None
    monkeypatch.setattr(run, "PATIENCE_S", 0)
    with pytest.raises(CannotMeasure):
        await run._read_back(db, Unreadable(CART, build_mix_profile("ycsb-a", 100)))


@pytest.mark.parametrize(
    ("limit", "stale", "lag_ms", "fails"),
    [
        ("1%@100ms", 20, 0, True),
        ("1%@100ms", 20, 200, False),
        ("1%@100ms", 2, 0, False),
        ("1%@1s", 20, 0, False),
        ("0%", 1, 200, True),
    ],
)
def test_stale_reads_fail_a_limit_unless_chance_or_the_machine_explains_them(
    limit: str, stale: int, lag_ms: float, fails: bool
) -> None:
    observation = Observation()
    log = observation.phases["return"]
    log.requests += [
        Request(0, False, 1, missed_ms=250 if at < stale else None) for at in range(100)
    ]
    log.lag_ms = lag_ms
    problems = Outcome(CART, [observation]).find_problems(
        ONE_NODE._replace(stale=parse_staleness(limit))
    )
    assert [*problems] == ["stale"] * fails
