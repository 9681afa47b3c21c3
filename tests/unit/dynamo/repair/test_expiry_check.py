"""An item's expiry is confirmed only by the responses of all co-owners."""

from itertools import count

import pytest

from dynamo.messages.batch import REPLICA_RECORDS, ReplicaRecords
from dynamo.model.types import Instant
from dynamo.repair.gc.expiry_check import TIMEOUT_MS, ExpiryCheck

PEERS, KEYS, DIGESTS = ("n2", "n3"), (b"a", b"b", b"c"), (b"1", b"2", b"3")


def begin():
    check, reaped = ExpiryCheck(0, count().__next__, 100), {}
    check.advance(set(PEERS), -100)

    def expire(rows):
        items = yield from check.read(rows, PEERS)
        reaped.update(items)
        return items

    check.start(check.run([*zip(KEYS, DIGESTS, strict=True)], expire), 0)
    return check, reaped


def respond(check, node, id, found, refused=()):
    return check.on_response(
        node, ReplicaRecords(REPLICA_RECORDS, id, found, refused), Instant(0, 0)
    )


def test_differing_items_are_read_and_a_refusal_is_no_report():
    check, reaped = begin()
    for node in ("n2", "n2", "n9"):
        respond(check, node, 0, DIGESTS)
    assert not reaped
    (second,) = respond(check, "n3", 0, (b"1", b"other", None), (2,))
    known = {b"a": {"n2": b"1", "n3": b"1"}, b"c": {"n2": b"3"}}
    assert (second.message.keys, second.message.brief) == ((b"b",), 0)
    respond(check, "n2", 1, (None,))
    respond(check, "n3", 1, (b"touched",))
    assert reaped == {**known, b"b": {"n2": None, "n3": b"touched"}}


def test_items_that_a_response_has_no_room_for_are_read_next():
    check, reaped = begin()
    for id, found in enumerate([(b"x", b"y", b"z"), (b"large",), (b"2", b"3")]):
        for node in PEERS:
            respond(check, node, id, found)
    assert ([*reaped], check.items_in_flight) == ([*KEYS], 0)


def test_no_peer_is_asked_about_no_items():
    check, _ = begin()
    assert not [*check.read([], PEERS)]


@pytest.mark.parametrize(
    "abandon",
    [
        lambda check: check.refused("n3", 0, "rebuilding", 0),
        lambda check: check.lost("n3", "link lost", 0),
        lambda check: check.advance(set(), TIMEOUT_MS),
    ],
    ids=["refused", "lost", "timeout"],
)
def test_abandoned_checks_delete_nothing(abandon):
    check, reaped = begin()
    respond(check, "n2", 0, DIGESTS)
    assert check.may_ask(PEERS, 0)
    abandon(check)
    respond(check, "n3", 0, DIGESTS)
    assert (reaped, check.items_in_flight, check.may_ask(PEERS, 0)) == ({}, 0, False)
