"""The messages with which a `ScatteredRead` reads each kind of table."""

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from dynamo.errors import ProtocolViolation
from dynamo.messages.batch import REPLICA_GETS, REPLICA_RECORDS
from dynamo.messages.register_reads import (
    BALLOTS,
    REGISTER_GETS,
    REGISTER_VOTES,
    VALUES,
    VALUES_AGAIN,
)
from dynamo.model.types import ItemKey
from dynamo.records.codec import DIGEST_BYTES
from dynamo.wire import Message

Unpacked: TypeAlias = tuple[Sequence[Any], Sequence[Any], Sequence[int]]
"""Each item's version, the requested values, and the positions of the refused items."""


class ReadFormat(NamedTuple):
    """`brief` is the number of leading items of which only the version is wanted."""

    may_mix: bool
    """Whether one message can ask for both versions and values."""
    pack: Callable[[int, tuple[ItemKey, ...], int, int, bool], Message]
    unpack: Callable[[Any, int], Unpacked]
    measure: Callable[[Any], int]
    """Returns the bytes of an outcome."""


def _pack_gets(
    id: int, keys: tuple[ItemKey, ...], brief: int, epoch: int, is_repeat: bool
) -> Message:
    return REPLICA_GETS, id, brief, keys


def _unpack_records(response: Any, brief: int) -> Unpacked:
    if response[0] != REPLICA_RECORDS:
        raise ProtocolViolation(f"unexpected response of kind {response[0]}")
    records = response.found[brief:]
    digests = [record and record[:DIGEST_BYTES] for record in records]
    return [*response.found[:brief], *digests], records, response.refused


def _measure_record(outcome: Any) -> int:
    return len(outcome) if type(outcome) is bytes else 0


def _pack_register_gets(
    id: int, keys: tuple[ItemKey, ...], brief: int, epoch: int, is_repeat: bool
) -> Message:
    wanted = BALLOTS if brief else VALUES_AGAIN if is_repeat else VALUES
    return REGISTER_GETS, id, wanted, keys, epoch


def _unpack_votes(response: Any, brief: int) -> Unpacked:
    if response[0] != REGISTER_VOTES or not (brief or response.payloads):
        raise ProtocolViolation("the votes do not match the request")
    _, _, ballots, changes, payloads, expiries = response
    values = [] if brief else [*zip(payloads, changes, expiries, ballots, strict=True)]
    if None not in ballots:
        return ballots, values, ()
    return ballots, values, [at for at, ballot in enumerate(ballots) if ballot is None]


def _measure_register(outcome: Any) -> int:
    return len(outcome[0] or b"") if type(outcome) is tuple else 0


RECORDS: Final = ReadFormat(True, _pack_gets, _unpack_records, _measure_record)
"""A value is a record, or None if there is none. Its version is its digest."""
REGISTERS: Final = ReadFormat(False, _pack_register_gets, _unpack_votes, _measure_register)
"""A value is the tuple of `register_read.Outcome`. Its version is its ballot."""
