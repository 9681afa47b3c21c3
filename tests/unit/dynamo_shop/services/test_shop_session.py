"""LoginRecord expiry, revocation and encoding."""

import pytest

from dynamo_client import MSGPACK
from dynamo_client.commerce.login_records import LoginRecord, encode_login
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, NotFound, UnreadableValue
from dynamo_shop.services.session.logic import (
    TTL_MS_DEFAULT,
    TTL_MS_MAX,
    TTL_MS_MIN,
    create_session,
    read_session,
    store_key,
    touch_session,
)

NOW_MS = 1_000_000
HOUR_MS = 3_600_000
SESSION = create_session("alice", HOUR_MS, NOW_MS)


def test_session_expires_after_its_ttl() -> None:
    assert SESSION.is_active(NOW_MS + HOUR_MS - 1)
    assert not SESSION.is_active(NOW_MS + HOUR_MS)
    assert create_session("alice", 0, NOW_MS).expires_ms == NOW_MS + TTL_MS_DEFAULT


def test_a_touch_extends_and_never_shortens() -> None:
    later = touch_session(SESSION, NOW_MS + 5)
    assert later.expires_ms == NOW_MS + 5 + HOUR_MS
    assert touch_session(later, NOW_MS).expires_ms == later.expires_ms, "another clock is behind"


def test_an_ended_session_cannot_be_touched() -> None:
    with pytest.raises(FailedPrecondition, match="expired"):
        touch_session(SESSION, NOW_MS + HOUR_MS)
    with pytest.raises(FailedPrecondition, match="revoked"):
        touch_session(LoginRecord.revoke(SESSION), NOW_MS)


def test_revocation_wins_over_a_concurrent_touch() -> None:
    both = touch_session(SESSION, NOW_MS + 5).merge(SESSION.revoke())
    assert both.revoked
    assert both.expires_ms == NOW_MS + 5 + HOUR_MS


def test_no_siblings_means_not_found() -> None:
    with pytest.raises(NotFound):
        read_session([])


@pytest.mark.parametrize("ttl_ms", [1, TTL_MS_MIN - 1, TTL_MS_MAX + 1])
def test_session_ttl_out_of_range_is_rejected(ttl_ms: int) -> None:
    with pytest.raises(InvalidArgument, match="ttl_ms"):
        create_session("alice", ttl_ms, NOW_MS)


def test_store_key_does_not_reveal_the_id() -> None:
    session_id = "0123456789abcdef" * 2
    assert session_id.encode() not in store_key(session_id)
    assert bytes.fromhex(session_id) not in store_key(session_id)
    assert store_key(session_id) != store_key(session_id[::-1])


@pytest.mark.parametrize("session_id", ["", "secret", "0" * 31, "0" * 33, "A" * 32])
def test_malformed_id_is_rejected_without_echo(session_id: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        store_key(session_id)
    assert not session_id or session_id not in str(caught.value)


def test_a_stored_session_reads_back() -> None:
    session = LoginRecord.revoke(touch_session(SESSION, NOW_MS + 1))
    assert read_session([MSGPACK.decode(MSGPACK.encode(encode_login(session)))]) == session


@pytest.mark.parametrize(
    "value", [None, 5, [], [2, "alice", 1, 1, 1, False], [1, "alice", "b", 1, 1, 1]]
)
def test_malformed_session_is_unreadable(value: object) -> None:
    with pytest.raises(UnreadableValue):
        read_session([value])
