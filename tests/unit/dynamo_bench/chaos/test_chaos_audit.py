"""Whom the audit asks, when nodes do not all hold the same ring."""

import pytest

from dynamo.model.types import NodeId
from dynamo.ring import Ring
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo_bench.chaos.checks.audit import Auditor
from dynamo_bench.chaos.network.addresses import behind_proxy
from dynamo_bench.chaos.schedule import named, zone_of

OLD = plan([Member(NodeId(name), name, zone_of(name), 1.0) for name in named(4)], 64, 3).ring
NEW = OLD.at(OLD.epoch + 2)


class Told(Auditor):
    """An auditor whom nodes tell these rings."""

    def __init__(self, **rings: Ring | None) -> None:
        super().__init__(behind_proxy(list(rings), 1, 2), [])
        self._rings = rings

    async def ring_at(self, node: str) -> Ring | None:
        return self._rings[node]


async def test_who_has_left_may_hold_an_older_ring() -> None:
    auditor = Told(n1=OLD, n2=None, n3=NEW, n4=OLD)
    await auditor.learn()
    assert auditor.ring == NEW


async def test_nobody_says_what_the_cluster_is() -> None:
    with pytest.raises(ConnectionError, match="no node says"):
        await Told(n1=None, n2=None).learn()
