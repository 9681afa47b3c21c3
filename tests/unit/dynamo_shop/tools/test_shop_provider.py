"""The simulated provider's test cards and ledger."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from pathlib import Path
from random import Random
from shutil import copytree
from typing import Any

import grpc
import grpc.aio
import pytest
import pytest_asyncio
from shop.server import Shop, running_shop

from dynamo_protos.shop import common_pb2, provider_pb2, provider_pb2_grpc
from dynamo_shop.domain.errors import CannotServe, FailedPrecondition, Indeterminate
from dynamo_shop.domain.money import Money
from dynamo_shop.tools.simulated.provider.ledger import ENTRIES_MAX, Ledger
from dynamo_shop.tools.simulated.provider.logic import (
    AUTHORIZED_MS,
    DECLINES,
    Entry,
    Request,
    process_request,
)
from dynamo_shop.tools.simulated.provider.servicer import ProviderFaults, provider_service

PRICE, PART = Money.of("EUR", 10), Money.of("EUR", "2.50")


def request(kind: str, amount: Money = PRICE, card: str = "4242", answer: str = "") -> Request:
    return Request(f"p/{kind}/{amount.amount}", "p", kind, amount, "card-1", card, answer)


def outcomes(*requests: Request, at_ms: int = 0) -> list[str]:
    """Return each entry's result. The last request arrives at `at_ms`."""
    entries: list[Entry] = []
    for number, each in enumerate(requests, 1):
        entries += process_request(entries, each, at_ms if number == len(requests) else 0)
    return [entry.reason or entry.result for entry in entries]


@pytest.mark.parametrize(("card", "reason"), DECLINES.items())
def test_cards_that_are_declined(card: str, reason: str) -> None:
    assert outcomes(request("authorize", card=card), request("capture")) == [
        reason,
        "AMOUNT_EXCEEDED",
    ]


@pytest.mark.parametrize(
    ("answer", "outcome"), [("yes", "succeeded"), ("no", "AUTHENTICATION_FAILED")]
)
def test_challenge_accepts_one_answer(answer: str, outcome: str) -> None:
    confirm = request("confirm", answer=answer)
    again = confirm._replace(key="another", answer="yes")
    results = outcomes(request("authorize", card="3155"), confirm, again)
    assert results == ["requires_action", outcome, "NOTHING_ASKED"]


def test_provider_enforces_balances() -> None:
    authorize, part = request("authorize"), request("capture", PART)
    assert outcomes(authorize, part, request("capture")) == [*["succeeded"] * 2, "AMOUNT_EXCEEDED"]
    assert outcomes(authorize, part, request("refund")) == [*["succeeded"] * 2, "AMOUNT_EXCEEDED"]
    assert outcomes(authorize, part, request("refund", PART)) == ["succeeded"] * 3
    assert outcomes(authorize, request("void"), part)[-1] == "AMOUNT_EXCEEDED"
    assert outcomes(authorize, request("authorize", PART))[-1] == "PAYMENT_EXISTS"
    assert outcomes(authorize, request("capture", Money.of("USD", 1)))[-1] == "OTHER_CURRENCY"
    assert outcomes(request("capture")) == ["NOTHING_AUTHORIZED"]
    late = outcomes(authorize, part, at_ms=AUTHORIZED_MS + 1)
    assert late[-1] == "AUTHORIZATION_EXPIRED"


def test_dispute_and_failed_refund_cards() -> None:
    dispute = outcomes(request("authorize", card="0259"), request("capture"), request("refund"))
    assert dispute == ["succeeded", "succeeded", "succeeded", "DISPUTED"], (
        "the dispute has its own entry"
    )
    refund = outcomes(request("authorize", card="5126"), request("capture"), request("refund"))
    assert refund[-1] == "REFUND_FAILED"


async def test_ledger_survives_a_crash(tmp_path: Path) -> None:
    """Copying the open ledger's files simulates a crash."""
    authorize = request("authorize", card="9995")
    with Ledger(tmp_path / "ledger") as ledger:
        first = await ledger.record(authorize, 5)
        assert (first.number, first.entry.reason) == (1, "INSUFFICIENT_FUNDS")
        assert await ledger.record(authorize, 6) == first
        with pytest.raises(FailedPrecondition) as refused:
            await ledger.record(authorize._replace(amount=PART), 6)
        assert refused.value.reason == "IDEMPOTENCY_MISMATCH"
        await ledger.save_callback_cursor(1)
        copytree(tmp_path, tmp_path / "killed")
    with Ledger(tmp_path / "killed" / "ledger") as ledger:
        assert await ledger.record(authorize, 7) == first
        assert await ledger.list_entries(0, 10) == [first]
        assert await ledger.list_entries(1, 10) == []
        assert await ledger.list_entries(0, 10, 4) == []
        assert await ledger.read_callback_cursor() == 1


async def test_concurrent_requests_share_a_commit(tmp_path: Path) -> None:
    commits = 0

    def count(statement: str) -> None:
        nonlocal commits
        commits += statement == "COMMIT"

    with Ledger(tmp_path / "ledger") as ledger:
        ledger._connection.set_trace_callback(count)
        payments = [request("authorize")._replace(key=f"{n}", payment_id=f"{n}") for n in range(99)]
        entries = await asyncio.gather(*(ledger.record(each, 1) for each in payments))
        assert [number for number, _ in entries] == list(range(1, 100))
        assert commits <= 2


async def test_ledger_write_failure_has_an_unknown_outcome(tmp_path: Path) -> None:
    with Ledger(tmp_path / "ledger") as ledger:
        ledger._connection.execute("PRAGMA query_only = ON")
        with pytest.raises(Indeterminate, match="not written"):
            await ledger.record(request("authorize"), 1)
        ledger._connection.execute("PRAGMA query_only = OFF")
        assert (await ledger.record(request("authorize"), 1)).number == 1


def test_invalid_ledger_file_is_reported(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("some text that is longer than nothing" * 9)
    with closing(sqlite3.connect(tmp_path / "later")) as other:
        other.execute("PRAGMA user_version = 7")
    for name, reason in (("text", "not a database"), ("later", "its format is 7")):
        with pytest.raises(CannotServe, match=reason):
            Ledger(tmp_path / name)


@pytest_asyncio.fixture
async def provider(tmp_path: Path) -> AsyncIterator[Callable[[ProviderFaults], Any]]:
    """A factory of providers that share one ledger."""
    with Ledger(tmp_path / "ledger") as ledger:
        yield lambda behaviour: provider_service(ledger, behaviour, Random(1), False)


def stub(shop: Shop) -> Any:
    return provider_pb2_grpc.ProviderServiceStub(shop.channel)  # type: ignore[no-untyped-call]


async def test_lost_response_is_replayed_and_listed_once(provider: Any) -> None:
    euro = common_pb2.Money(currency_code="EUR", units=1)
    authorize = provider_pb2.ProviderRequest(key="k", payment_id="p", amount=euro, last_four="4242")
    async with running_shop(names=(), more=[provider(ProviderFaults(lost=1))]) as shop:
        with pytest.raises(grpc.aio.AioRpcError, match="lost") as lost:
            await stub(shop).Authorize(authorize)
        assert lost.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    async with running_shop(names=(), more=[provider(ProviderFaults())]) as shop:
        answer = await stub(shop).Authorize(authorize)
        assert (answer.result, answer.entry) == ("succeeded", 1)
        page = await stub(shop).ListLedger(provider_pb2.ListLedgerRequest())
        (entry,) = page.entries
        assert (entry.kind, entry.key, entry.amount) == ("authorize", "k", euro)
        for wrong in (ENTRIES_MAX + 1, -1):
            with pytest.raises(grpc.aio.AioRpcError):
                await stub(shop).ListLedger(provider_pb2.ListLedgerRequest(limit=wrong))
        authorize.key = ""
        with pytest.raises(grpc.aio.AioRpcError, match="must not be empty"):
            await stub(shop).Authorize(authorize)
