"""The region drill's schedule, and its rules for RPO and RTO."""

import pytest

from dynamo_bench.chaos.regions.cluster import REGIONS
from dynamo_bench.chaos.regions.history import SERVICES, Attempt, ClientHistory
from dynamo_bench.chaos.regions.recovery import Destruction, Outage, measure_rto
from dynamo_bench.chaos.regions.schedule import KINDS, RegionFault, draw_drill
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.network import wan


@pytest.mark.parametrize("seed", range(10))
def test_a_seed_gives_each_fault_once_and_spares_the_canary(seed: int) -> None:
    schedule = draw_drill(seed)
    assert schedule == draw_drill(seed) != draw_drill(seed + 1)
    assert sorted(fault.kind for fault in schedule.faults) == sorted(KINDS)
    assert schedule.faults[-1].kind == "destroy"
    assert schedule.faults[-1].region != schedule.residence
    assert draw_drill(seed, ("destroy",)).faults == schedule.faults[-1:]


def test_only_the_destroyed_regions_writes_within_the_lag_may_be_lost() -> None:
    destruction = Destruction("eu", at=20, watermark=18)
    inside, outside = (ClientHistory(regions=[(t, r) for t in range(30)]) for r in ("eu", "us"))
    assert destruction.may_lose(inside, 19, 19.1)
    assert not destruction.may_lose(inside, 17, 17.9)
    assert not destruction.may_lose(inside, 20.1, 20.2)
    assert not destruction.may_lose(outside, 19, 19.1)


def test_rto_is_the_longest_gap_of_a_client_that_must_be_served() -> None:
    def build_client(*failing: int) -> ClientHistory:
        attempts = [
            Attempt(kind, "", 1, at, at, "unknown" if kind != "local" and at in failing else "ok")
            for kind in SERVICES
            for at in range(30)
        ]
        return ClientHistory(attempts=attempts)

    clients = dict(
        zip(REGIONS, (build_client(*range(5, 30)), build_client(6, 7), build_client()), strict=True)
    )
    partition = measure_rto(Outage(RegionFault("partition", "eu", 0, 0), 5, 17), clients)
    assert partition == {"local": 1, "global": 3, "strong": 3, "transaction": 3}
    assert measure_rto(Outage(RegionFault("freeze", "eu", 0, 0), 5, 17), clients)["strong"] == 12


def test_missing_namespaces_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wan, "can_create_namespaces", lambda: False)
    with pytest.raises(CannotMeasure, match="namespaces are unavailable"):
        wan.require_wan()
