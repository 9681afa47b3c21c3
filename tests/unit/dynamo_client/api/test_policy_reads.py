"""A gateway's lookup of an access key does not depend on any one node."""

import asyncio
from math import inf
from types import SimpleNamespace

import pytest
from timing.virtual_loop import passing, run_virtually

from dynamo.errors import AccessDenied, Code, Failure, Unavailable
from dynamo.messages.security import POLICY_RESPONSE, PolicyResponse
from dynamo_client import security


class Nodes:
    """The router and the requests of a client whose nodes are in the given states."""

    def __init__(self, *states, stale_until_s=inf):
        self.states = {f"n{index}": state for index, state in enumerate(states, 1)}
        self.stale_until_s, self.waiting = stale_until_s, 0
        self.calls = SimpleNamespace(now_ms=lambda: self.measure_s() * 1000)

    def measure_s(self):
        return asyncio.get_running_loop().time() - self.began_s

    def peer(self, node):
        return SimpleNamespace(node=node, link=None)

    def pick_any(self, excluded=()):
        return next((self.peer(node) for node in self.states if node not in excluded), None)

    def explain_no_node(self):
        return Failure(Code.NOT_SERVING, "no node is reachable")

    async def pick_fit(self, pick=None):
        return (pick or self.pick_any)([])

    async def ask(self, node, kind, wanted, *body, timeout_ms):
        state = self.states[node]
        self.waiting += 1
        try:
            await passing(timeout_ms / 1000 if state == "frozen" else 0.001)
        finally:
            self.waiting -= 1
        if state in ("frozen", "lost"):
            raise Failure(Code.NOT_SERVING, state).error()
        if state == "denying":
            raise Failure(Code.PERMISSION_DENIED, state).error()
        if state == "stale" and self.measure_s() < self.stale_until_s:
            return PolicyResponse(POLICY_RESPONSE, 1, "busy", f"{node} is stale", {})
        return PolicyResponse(POLICY_RESPONSE, 1, "done", "", {"owner": node})

    def look_up(self):
        async def main():
            self.began_s = asyncio.get_running_loop().time()
            try:
                return await security.Security(self, self).derive_signing_key("id", "scope")
            finally:
                self.took_s = self.measure_s()
                assert not self.waiting

        return run_virtually(main())


@pytest.mark.parametrize("state", ["stale", "frozen", "lost"])
def test_another_node_responds_for_a_sick_one(state):
    nodes = Nodes(state, "well", "well")
    assert nodes.look_up() == {"owner": "n2"}
    assert nodes.took_s < 0.2


@pytest.mark.parametrize("first", ["stale", "frozen"])
def test_nodes_that_have_just_started_are_asked_again(first):
    nodes = Nodes(first, "stale", "stale", stale_until_s=1.0)
    assert nodes.look_up()
    assert 1.0 <= nodes.took_s < 1.3


def test_the_last_refusal_is_raised_at_the_timeout():
    nodes = Nodes("stale", "stale")
    with pytest.raises(Unavailable, match="is stale"):
        nodes.look_up()
    assert nodes.took_s == pytest.approx(security.TIMEOUT_MS / 1000, abs=0.2)


@pytest.mark.parametrize(("states", "error"), [((), Unavailable), (("denying",) * 2, AccessDenied)])
def test_a_final_error_is_raised_at_once(states, error):
    nodes = Nodes(*states)
    with pytest.raises(error):
        nodes.look_up()
    assert nodes.took_s < 0.01
