"""The guarantees hold when repair uses sketches, for which simulated trees are too small."""

import pytest

from dynamo.merkle.tree import HashTree
from dynamo.repair.anti_entropy.trees import MerkleStore
from dynamo.testing.runner.region_swarm import draw_region_config
from dynamo.testing.runner.runs import run_seed
from dynamo.testing.runner.swarm import draw_config

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.mark.parametrize("draw", [draw_config, draw_region_config])
@pytest.mark.parametrize("first", [0, 4, 8])
def test_guarantees_hold_with_located_keys(monkeypatch: pytest.MonkeyPatch, draw, first) -> None:
    located, locate = [], MerkleStore.locate

    def record_keys(*arguments):
        keys = locate(*arguments)
        located.extend(keys or ())
        return keys

    monkeypatch.setattr(HashTree, "is_large", lambda _: True)
    monkeypatch.setattr(MerkleStore, "recent_keys", lambda *_: [])
    monkeypatch.setattr(MerkleStore, "locate", record_keys)
    for seed in range(first, first + 4):
        assert not run_seed(seed, draw).violation, seed
    assert located
