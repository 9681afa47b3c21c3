"""An acceptor keeps the promises of absent registers although it does not log them."""

from types import SimpleNamespace

import pytest
from clusters.strong_registers import RINGS, TABLE
from hypothesis import given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

from dynamo.component import OnDurable
from dynamo.due.index import DueIndex
from dynamo.messages.strong import (
    ACCEPT_REQUEST,
    BALLOT_REJECTED,
    PREPARE_REQUEST,
    AcceptRequest,
    PrepareRequest,
)
from dynamo.messages.versions import REPLICA_VERSIONS_REQUEST, ReplicaVersionsRequest
from dynamo.model.keys import item_key
from dynamo.model.rewinds import NO_REWINDS
from dynamo.model.types import Instant
from dynamo.ports import KeyWrites
from dynamo.strong import promises
from dynamo.strong.acceptor import NO_BALLOT, Ballot
from dynamo.strong.acceptor_store import AcceptorStore
from dynamo.strong.gc.floors import Floor, Floors


class CrashingStore:
    """A record store that loses its unsynced writes in a crash."""

    def __init__(self):
        self.durable, self.pending, self.tokens = {}, {}, []
        self.due_index = DueIndex(self)

    def get(self, key):
        return self.pending.get(key, self.durable.get(key))

    def put(self, key, value, token=None):
        self.pending[key] = value
        self.tokens.append(token)

    get_meta, put_meta = get, put

    def is_durable(self, key):
        return key not in self.pending

    def written(self, key, position):
        return KeyWrites((), True)

    def refusal(self):
        return None


class Owner:
    """One acceptor, and the (kind, key, counter) of each request that it has granted."""

    def __init__(self):
        self.store, self.granted, self.rejected, self._requests = CrashingStore(), [], [], []
        self._view = SimpleNamespace(rings=RINGS, epoch=1, tables={1: TABLE}, rewinds=NO_REWINDS)
        self.restart()

    def restart(self):
        self.store.pending, self.store.tokens = {}, []
        self.rebuild_kernel()

    def rebuild_kernel(self):
        self.floors, self.abstains = Floors(self.store, lambda table: False), ""
        acceptor = AcceptorStore(
            self._view,
            "a",
            self.store,
            lambda partition: self.abstains,
            [],
            self.floors,
            on_accept=lambda *_: None,
            admit_prepares=lambda source, requests, now_ms: requests,
        )
        self._handlers = acceptor.handlers()

    def sync(self):
        store = self.store
        tokens, store.tokens = store.tokens, []
        store.durable, store.pending = store.durable | store.pending, {}
        for token in tokens:
            if isinstance(token, OnDurable):
                self._record(token.then(0.0))

    def send(self, kind, key, counter):
        self._requests.append((kind, key, counter))
        fields = len(self._requests) - 1, item_key(0, 1, key, b""), (1, counter, "p")
        if kind == "prepare":
            request = PrepareRequest(PREPARE_REQUEST, *fields)
        else:
            request = AcceptRequest(ACCEPT_REQUEST, *fields, b"value", counter + 1)
        self._record(self._handlers[type(request)]("n2", request, Instant(0.0, 0)))

    def report_promise(self, key):
        """Return the counter below which a change stream may assume no further accepts."""
        request = ReplicaVersionsRequest(
            REPLICA_VERSIONS_REQUEST,
            0,
            key=item_key(0, 1, key, b""),
            epoch=1,
            actor="",
            position=0,
            known=NO_BALLOT[:],
        )
        [(_, response)] = self._handlers[type(request)]("n2", request, Instant(0.0, 0))
        return Ballot(*response.promised).counter

    def _record(self, effects):
        for _, response in effects:
            is_rejected = response.kind == BALLOT_REJECTED
            (self.rejected if is_rejected else self.granted).append(self._requests[response.id])


def with_durable_fence():
    owner = Owner()
    owner.send("prepare", b"first", 1)
    assert not owner.granted
    owner.sync()
    return owner


def test_absent_register_is_promised_without_a_write():
    owner = with_durable_fence()
    owner.send("prepare", b"k", 5)
    assert owner.granted[-1] == ("prepare", b"k", 5)
    assert not owner.store.pending


@pytest.mark.parametrize("interruption", [lambda owner: None, Owner.restart, Owner.rebuild_kernel])
def test_lower_ballot_is_rejected(interruption):
    owner = with_durable_fence()
    owner.send("prepare", b"k", 5)
    interruption(owner)
    owner.send("accept", b"k", 4)
    assert owner.rejected == [("accept", b"k", 4)]


def test_change_stream_is_told_the_floor_only_where_it_applies():
    owner = with_durable_fence()
    owner.floors.raise_to({1: Floor(Ballot(1, 9, "p"))})
    owner.sync()
    assert owner.report_promise(b"absent") == 9
    assert owner.report_promise(b"first") == 1, "a stored register ignores the floor"
    owner.abstains = "is still copying"
    assert owner.report_promise(b"absent") == 0


@pytest.fixture
def small_limits(monkeypatch):
    monkeypatch.setattr(promises, "PROMISES_MAX", 2)
    monkeypatch.setattr(promises, "FENCE_STEP", 12)


@pytest.mark.usefixtures("small_limits")
def test_evicted_promise_is_kept():
    owner = with_durable_fence()
    for key, counter in ((b"a", 5), (b"b", 3), (b"c", 4)):
        owner.send("prepare", key, counter)
    for key, counter in ((b"a", 4), (b"unrelated", 4), (b"b", 3)):
        owner.send("accept", key, counter)
    owner.sync()
    assert owner.rejected == [("accept", b"a", 4), ("accept", b"unrelated", 4)]
    assert owner.granted[-1] == ("accept", b"b", 3)


REQUESTS = st.tuples(
    st.sampled_from(["prepare", "prepare", "accept"]),
    st.sampled_from([b"a", b"b", b"c", b"d"]),
    st.integers(1, 30),
)
EVENTS = st.sampled_from([Owner.sync, Owner.sync, Owner.restart, Owner.rebuild_kernel])


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.usefixtures("small_limits")
def test_no_request_below_a_granted_ballot_is_granted():
    @settings(max_examples=scale_examples(150))
    @given(st.lists(st.one_of(REQUESTS, REQUESTS, EVENTS), min_size=10, max_size=40))
    def run(steps):
        owner, too_low = with_durable_fence(), []
        for step in steps:
            if callable(step):
                step(owner)
                continue
            _, key, counter = step
            is_low = any(each == key and granted > counter for _, each, granted in owner.granted)
            before = len(owner.rejected)
            owner.send(*step)
            if is_low and len(owner.rejected) == before:
                too_low.append(step)
        assert not too_low

    run()
