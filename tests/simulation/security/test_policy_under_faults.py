"""Access keys and audit logs under the simulator's faults, and mutations that the checks find."""

from typing import Any

import pytest

from dynamo.security import replication
from dynamo.security.audit.service import AuditService
from dynamo.security.policy import Policy
from dynamo.testing.cluster.store import Violation
from dynamo.testing.faults.scheduler import KINDS
from dynamo.testing.runner.policy_scenario import DISKS_KEPT, PolicyScenario

pytestmark = pytest.mark.slow

_merged = Policy.merged


def merge_by_union(self: Policy, other: Policy, actor: str) -> Policy:
    return Policy(_merged(self, other).version, {**self.facts, **other.facts})


def merge_by_overwriting(self: Policy, other: Policy) -> Policy:
    return Policy(_merged(self, other).version, other.facts)


def announce_before_sync(self: AuditService) -> tuple[Any, ...]:
    return tuple((name, *log.head) for name, log in self._logs.items() if log.head.number)


def count_revocations(seeds: range, kinds: tuple[str, ...]) -> int:
    revoked = 0
    for seed in seeds:
        scenario = PolicyScenario(seed, kinds)
        scenario.run()
        revoked += len(scenario.revoked)
    return revoked


@pytest.mark.parametrize("kinds", [KINDS, DISKS_KEPT], ids=["all faults", "disks kept"])
@pytest.mark.parametrize(
    "seeds",
    [
        range(1),
        *(pytest.param(range(at, at + 3), marks=pytest.mark.long) for at in range(1, 40, 3)),
    ],
    ids=str,
)
def test_acknowledged_changes_survive(seeds: range, kinds: tuple[str, ...]) -> None:
    assert count_revocations(seeds, kinds) >= len(seeds)


@pytest.mark.long
@pytest.mark.parametrize(
    ("target", "name", "mutant"),
    [
        (replication, "merge_policies", merge_by_union),
        (replication, "plan_removals", lambda added, removed: []),
        (Policy, "merged", merge_by_overwriting),
        (replication, "load_policy", lambda get_meta: replication.EMPTY_POLICY),
        (AuditService, "_own_heads", announce_before_sync),
    ],
    ids=[
        "removals undone",
        "retried additions return",
        "concurrent changes lost",
        "policy not persisted",
        "head not durable",
    ],
)
def test_the_checks_find_a_mutation(
    monkeypatch: pytest.MonkeyPatch, target: object, name: str, mutant: object
) -> None:
    monkeypatch.setattr(target, name, mutant)
    with pytest.raises(Violation):
        count_revocations(range(120), DISKS_KEPT)
