"""Card validation, encryption and redaction."""

import re
import sys
import traceback
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import grpc.aio
import pytest
import pytest_asyncio
from shop.server import FakeTables, Shop, running_shop

from dynamo.wire.rpc import call
from dynamo_client import MSGPACK
from dynamo_protos.shop import vault_pb2, vault_pb2_grpc
from dynamo_shop.domain.errors import CannotServe, InvalidArgument, UnreadableValue
from dynamo_shop.domain.ids import check_card_token
from dynamo_shop.services.vault.encryption import (
    KEY_BYTES,
    NONCE_BYTES,
    CardCipher,
    load_or_create_key,
)
from dynamo_shop.services.vault.logic import (
    Card,
    CardInvalid,
    Redacted,
    check_card,
    strip_separators,
)
from dynamo_shop.services.vault.servicer import VaultService, vault_service

VISA, MASTERCARD = "4242424242424242", "5555555555554444"
NOW_MS = 1_798_000_000_000
"""In December 2026."""
CARD = Card(Redacted(VISA), 2027, 1)
CIPHER = CardCipher(bytes(KEY_BYTES))
GOOD = vault_pb2.TokenizeRequest(
    number="4242-4242 4242-4242", security_code="123", expiration_year=2099, expiration_month=12
)


@pytest.mark.parametrize(
    ("number", "brand"),
    [
        (VISA, "visa"),
        ("4222222222222", "visa"),
        (MASTERCARD, "mastercard"),
        ("2223003122003222", "mastercard"),
        ("378282246310005", ""),
        ("6011111111111117", ""),
    ],
)
def test_brands(number: str, brand: str) -> None:
    card = CARD._replace(number=Redacted(number))
    assert card.brand == brand
    if brand:
        check_card(card, Redacted("123"), NOW_MS)
    else:
        with pytest.raises(CardInvalid, match="neither a Visa nor"):
            check_card(card, Redacted("123"), NOW_MS)


def test_every_wrong_digit_is_found() -> None:
    for place in range(len(VISA)):
        for digit in set("0123456789") - {VISA[place]}:
            wrong = VISA[:place] + digit + VISA[place + 1 :]
            with pytest.raises(CardInvalid) as refused:
                check_card(CARD._replace(number=Redacted(wrong)), Redacted("123"), NOW_MS)
            assert refused.value.field == "number"


@pytest.mark.parametrize(
    ("change", "code", "field"),
    [
        ({"number": Redacted("")}, "123", "number"),
        ({"number": Redacted("4242x")}, "123", "number"),
        ({"number": Redacted("٤" * 16)}, "123", "number"),
        ({}, "12", "security_code"),
        ({}, "12a", "security_code"),
        ({"expiration_month": 0}, "123", "expiration_month"),
        ({"expiration_month": 13}, "123", "expiration_month"),
        ({"expiration_year": 2026, "expiration_month": 11}, "123", "expiration_year"),
    ],
)
def test_invalid_card_is_rejected(change: Any, code: str, field: str) -> None:
    with pytest.raises(CardInvalid) as refused:
        check_card(CARD._replace(**change), Redacted(code), NOW_MS)
    assert (refused.value.field, refused.value.reason) == (field, "CARD_INVALID")


def test_a_card_is_good_to_the_end_of_its_month() -> None:
    check_card(CARD._replace(expiration_year=2026, expiration_month=12), Redacted("000"), NOW_MS)


def test_redacted_string_is_not_printed() -> None:
    number = strip_separators("4242 4242-4242 4242")
    assert number == VISA
    assert VISA not in f"{number} {number!r} {number!s:>20} {CARD}" + str([number]) + repr(CARD)
    with pytest.raises(ValueError) as caught:
        int(Redacted("4242x"))
    assert "4242" not in str(caught.value)


def test_decryption_needs_the_right_key_and_token() -> None:
    value = MSGPACK.decode(MSGPACK.encode(CIPHER.encrypt("card-1", CARD, bytes(NONCE_BYTES))))
    assert CIPHER.decrypt("card-1", value) == CARD
    assert VISA[4:12].encode() not in MSGPACK.encode(value)
    with pytest.raises(UnreadableValue, match="altered, or belongs"):
        CIPHER.decrypt("card-2", value)
    with pytest.raises(UnreadableValue, match="altered, or belongs"):
        CIPHER.decrypt("card-1", [*value[:3], bytes([value[3][0] ^ 1]) + value[3][1:]])
    with pytest.raises(UnreadableValue, match="another key file"):
        CardCipher(b"x" * KEY_BYTES).decrypt("card-1", value)
    for wrong in (None, [], [2, *value[1:]]):
        with pytest.raises(UnreadableValue):
            CIPHER.decrypt("card-1", wrong)


@pytest.mark.parametrize(
    "token", ["", VISA, "4242 4242 4242 4242", "4242-4242-4242-4242", f"card-{VISA}", "x" * 65]
)
def test_card_number_is_rejected_as_a_token(token: str) -> None:
    """A card number passed as a token must be neither echoed nor stored."""
    with pytest.raises(InvalidArgument) as refused:
        check_card_token(token)
    assert "4242" not in str(refused.value)
    check_card_token(f"card-{'0' * 32}")


def test_key_file_is_private_and_created_once(tmp_path: Path) -> None:
    file = tmp_path / "key"
    key = load_or_create_key(file)
    assert len(key) == KEY_BYTES
    assert file.stat().st_mode & 0o777 == 0o600
    assert load_or_create_key(file) == key
    assert load_or_create_key(tmp_path / "another") != key
    file.chmod(0o640)
    with pytest.raises(CannotServe, match="others may read"):
        load_or_create_key(file)
    file.chmod(0o600)
    file.write_text("a key")
    with pytest.raises(CannotServe, match="holds no key"):
        load_or_create_key(file)


@pytest_asyncio.fixture
async def shop() -> AsyncIterator[Shop]:
    async with running_shop(names=(), more=[vault_service(bytes(KEY_BYTES))]) as shop:
        yield shop


async def test_tokenize_is_idempotent(shop: Shop) -> None:
    vault: Any = vault_pb2_grpc.VaultServiceStub(shop.channel)  # type: ignore[no-untyped-call]
    card, again = await vault.Tokenize(GOOD), await vault.Tokenize(GOOD)
    assert (card.brand, card.last_four, card.expiration_year) == ("visa", "4242", 2099)
    assert card == again
    assert await vault.Describe(vault_pb2.DescribeRequest(card_token=card.card_token)) == card
    with pytest.raises(grpc.aio.AioRpcError) as unknown:
        await vault.Describe(vault_pb2.DescribeRequest(card_token="card-0"))
    assert unknown.value.code() is grpc.StatusCode.NOT_FOUND
    wrong = vault_pb2.TokenizeRequest(number="4242 4242 4242 4243", security_code="123")
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await vault.Tokenize(wrong)
    assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert "4243" not in f"{refused.value.details()} {list(refused.value.trailing_metadata())}"


def format_with_locals(error: BaseException) -> str:
    """Format a traceback with locals, dropping memory addresses, which may contain any digits."""
    shown = traceback.TracebackException.from_exception(error, capture_locals=True).format()
    return re.sub("0x[0-9a-f]+", "", "".join(shown))


async def test_no_traceback_has_a_variable_with_the_number(monkeypatch: pytest.MonkeyPatch) -> None:
    reports: list[str] = []
    original = VaultService.Tokenize

    async def reported(self: Any, request: Any, context: Any) -> Any:
        try:
            return await original(self, request, context)
        except BaseException as error:
            reports.append(format_with_locals(error))
            raise

    class Broken(FakeTables):
        def strong(self, name: str) -> Any:
            return None  # a defect: the first use of the table fails

    def log_exception(*_: Any, **__: Any) -> None:
        reports.append(format_with_locals(sys.exception()))

    monkeypatch.setattr(call, "log", SimpleNamespace(exception=log_exception))
    monkeypatch.setattr(VaultService, "Tokenize", reported)
    vaults = [vault_service(bytes(KEY_BYTES))]
    async with running_shop(names=(), tables=Broken(), more=vaults) as shop:
        vault: Any = vault_pb2_grpc.VaultServiceStub(shop.channel)  # type: ignore[no-untyped-call]
        wrong = vault_pb2.TokenizeRequest(number="4242424242424243", security_code="987")
        for request in (GOOD, wrong):
            with pytest.raises(grpc.aio.AioRpcError):
                await vault.Tokenize(request)
    _, full_trace, refusal = reports
    assert "a digit is wrong" in refusal
    assert "card = Card(number=(hidden), expiration_year=2099" in full_trace
    assert "in _invoke" in full_trace, "the trace starts at the transport"
    for report in reports:
        assert "4242424" not in report.replace("-", "").replace(" ", "")
    # Ports, times and random tokens may contain the same digits, but only inside a longer word.
    assert not re.search(r"(?<![\w.])987(?![\w.])", refusal)
