"""Admission control per node and per client."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.coordination.admission import AdmissionControl
from dynamo.errors import Code, Overloaded
from dynamo.model.types import NodeId


def test_the_node_limit_rejects_all_clients() -> None:
    admission = AdmissionControl(3, 2)
    assert admission.enter(1) is None
    assert admission.enter(1) is None
    assert admission.enter(2) is None
    failure = admission.enter(3)
    assert failure is not None
    assert failure.code == Code.OVERLOADED
    assert failure.retry_after_ms > 0
    assert not failure.unknown, "nothing was done"
    assert isinstance(failure.error(), Overloaded)


def test_the_client_limit_does_not_affect_other_clients() -> None:
    admission = AdmissionControl(10, 2)
    admission.enter(1)
    admission.enter(1)
    refused = admission.enter(1)
    assert refused is not None
    assert "this client" in refused.sentence()
    assert admission.enter(NodeId("n2")) is None


def test_leaving_frees_a_slot() -> None:
    admission = AdmissionControl(1, 1)
    admission.enter(1)
    assert admission.enter(2) is not None
    admission.leave(1)
    assert admission.enter(2) is None


def test_leaving_without_entering_raises() -> None:
    with pytest.raises(KeyError):
        AdmissionControl(1, 1).leave(5)


@pytest.mark.slow
@given(st.lists(st.tuples(st.booleans(), st.integers(0, 3)), max_size=60))
def test_admission_matches_a_list_model(moves: list[tuple[bool, int]]) -> None:
    admission, inside = AdmissionControl(6, 3), list[int]()
    for enters, client in moves:
        if enters:
            admitted = admission.enter(client) is None
            assert admitted == (len(inside) < 6 and inside.count(client) < 3)
            inside += [client] * admitted
        elif client in inside:
            admission.leave(client)
            inside.remove(client)
        assert admission.inside == len(inside)
    assert len(admission._by_source) == len(set(inside)), (
        "clients that are gone leave nothing behind"
    )
