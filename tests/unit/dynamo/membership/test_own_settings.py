"""Only a commit that is in progress or complete overrides the settings of a node's start."""

import pytest
from clusters.membership_cluster import N1, N3, N4, MembershipCluster, address_of

from dynamo.model.types import NodeId


def commit(cluster: MembershipCluster, action: str, *fields: object) -> None:
    response = cluster.admin(N1, action, *fields)
    assert response is not None
    assert response.verdict == "won", response


def finish(cluster: MembershipCluster) -> None:
    cluster.pass_ms(3000)
    assert not cluster.cores[N1].topology.is_joint


def list_overridden(cluster: MembershipCluster, name: NodeId) -> tuple[str, ...]:
    core = cluster.cores[name]
    return core.own_settings.list_overridden(core.topology)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_cancelled_commit_overrides_nothing(is_cancelled: bool) -> None:
    cluster = MembershipCluster(4, 8)
    commit(cluster, "weight", N3, 0.5)
    assert list_overridden(cluster, N3) == ("weight",)
    if is_cancelled:
        commit(cluster, "cancel")
    finish(cluster)
    cluster.stop(N3)
    cluster.start(N3)
    assert list_overridden(cluster, N3) == (() if is_cancelled else ("weight",))
    assert list_overridden(cluster, N1) == ()


def test_a_join_overrides_the_settings_that_it_names() -> None:
    cluster = MembershipCluster(3, 8)
    cluster.add(N4)
    commit(cluster, "join", N4, N4, "", 2.0, *address_of(N4))
    assert list_overridden(cluster, N4) == ("weight",)
    finish(cluster)
    assert list_overridden(cluster, N4) == ("weight",)
