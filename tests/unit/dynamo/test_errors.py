"""Every error code has an exception and a gRPC status."""

import grpc
import pytest

from dynamo.errors import (
    ERRORS,
    GRPC_STATUS,
    AccessDenied,
    Code,
    CorruptData,
    DynamoError,
    Failure,
    InvalidRequest,
    QuorumNotReached,
    Unavailable,
)
from dynamo.messages.kv import Failed, failed, failure_of
from dynamo.reasons import Reason


def all_kinds(kind: type[DynamoError]) -> list[type[DynamoError]]:
    return [kind, *(each for child in kind.__subclasses__() for each in all_kinds(child))]


@pytest.mark.parametrize("code", list(Code))
def test_every_code_has_an_exception_and_a_status(code: Code) -> None:
    kind = ERRORS[code]
    assert issubclass(kind, InvalidRequest | AccessDenied | Unavailable | CorruptData)
    status = grpc.StatusCode[GRPC_STATUS[code]]
    assert status not in (grpc.StatusCode.OK, grpc.StatusCode.UNKNOWN, grpc.StatusCode.INTERNAL)
    error = Failure(code, "a reason", unknown=True).error()
    assert type(error) is kind
    assert "a reason" in str(error)


@pytest.mark.parametrize("code", list(Code))
def test_a_failure_survives_the_wire(code: Code) -> None:
    failure = Failure(code, "why", 2, 1, 3, (("n3", "unreachable"),), True, 50)
    assert failure_of(failed(7, failure)) == failure
    assert failed(7, failure).id == 7


def test_code_numbers_are_stable() -> None:
    assert set(ERRORS) == set(GRPC_STATUS) == set(Code)
    assert [code.value for code in Code] == list(range(1, 19))


def test_caller_errors_have_no_retryable_status() -> None:
    retryable = {"UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "ABORTED"}
    for code, kind in ERRORS.items():
        assert issubclass(kind, Unavailable) == (GRPC_STATUS[code] in retryable)


def test_unknown_code_maps_to_unavailable() -> None:
    message = failed(1, Failure(Code.OVERLOADED, "why"))
    later = Failed(*message[:2], 999, *message[3:])
    assert isinstance(failure_of(later).error(), Unavailable)


def test_error_kinds_are_short_and_distinct() -> None:
    ours = [kind for kind in all_kinds(DynamoError) if kind.__module__ == "dynamo.errors"]
    words = [kind.kind for kind in ours]
    assert len(set(words)) == len(words)
    assert all(word == word.lower() and len(word) < 30 for word in words)


def test_unavailable_reports_the_write_outcome() -> None:
    failure = Failure(Code.QUORUM_NOT_REACHED, "", 2, 1, 3, (("n2", "gone"), ("n3", "slow")))
    error = failure.error()
    assert isinstance(error, QuorumNotReached)
    assert str(error) == "quorum not reached: needed 2, got 1 of 3 asked (n2: gone, n3: slow)"
    assert error.outcome == "not applied"
    assert QuorumNotReached(failure._replace(unknown=True)).outcome == "unknown"


@pytest.mark.parametrize(
    ("message", "reason", "stamp"),
    [
        ("this node is rejecting writes: memory full; retry later", None, 0),
        ("this node is rejecting writes: disk full; retry later", Reason.DISK_FULL, 0),
        ("the operation's stamp is 900 ms ahead of this node's clock", Reason.STAMP_AHEAD, 0),
        ("the owner did not answer", Reason.OWNER_SILENT, 0),
        (
            "too old; unless an earlier attempt was applied, use a new operation id with stamp 42",
            Reason.STAMP_TOO_OLD,
            42,
        ),
    ],
)
def test_the_phrases_of_releases_are_understood(
    message: str, reason: Reason | None, stamp: int
) -> None:
    failure = Failure(Code.NOT_SERVING, message)
    assert (failure.reason, failure.required_stamp) == (reason, stamp)
