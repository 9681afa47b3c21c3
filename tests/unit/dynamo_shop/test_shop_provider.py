"""The provider that is simulated: what its cards do, and what its ledger keeps."""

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
from shop_world import Shop, running_shop

from dynamo_protos.shop import common_pb2, provider_pb2, provider_pb2_grpc
from dynamo_shop.domain.errors import CannotServe, Precluded, Unsettled
from dynamo_shop.domain.money import Money
from dynamo_shop.simulated.provider.ledger import ENTRIES_MAX, Ledger
from dynamo_shop.simulated.provider.logic import AUTHORIZED_MS, DECLINES, Entry, Request, answered
from dynamo_shop.simulated.provider.servicer import Behaviour, provider_service

PRICE, PART = Money.of("EUR", 10), Money.of("EUR", "2.50")


def request(kind: str, amount: Money = PRICE, card: str = "4242", answer: str = "") -> Request:
    return Request(f"p/{kind}/{amount.amount}", "p", kind, amount, "card-1", card, answer)


def outcomes(*requests: Request, at_ms: int = 0) -> list[str]:
    """What becomes of each; the last one comes at that time."""
    entries: list[Entry] = []
    for number, each in enumerate(requests, 1):
        entries += answered(entries, each, at_ms if number == len(requests) else 0)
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
def test_a_card_whose_holder_is_asked(answer: str, outcome: str) -> None:
    confirm = request("confirm", answer=answer)
    again = confirm._replace(key="another", answer="yes")
    told = outcomes(request("authorize", card="3155"), confirm, again)
    assert told == ["requires_action", outcome, "NOTHING_ASKED"]


def test_money_moves_within_what_there_is() -> None:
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


def test_cards_that_make_trouble_later() -> None:
    dispute = outcomes(request("authorize", card="0259"), request("capture"), request("refund"))
    assert dispute == ["succeeded", "succeeded", "succeeded", "DISPUTED"], "an entry of its own"
    refund = outcomes(request("authorize", card="5126"), request("capture"), request("refund"))
    assert refund[-1] == "REFUND_FAILED"


async def test_the_ledger_remembers_every_answer(tmp_path: Path) -> None:
    """Also if it is killed: what it answered is in its files by then."""
    authorize = request("authorize", card="9995")
    with Ledger(tmp_path / "ledger") as ledger:
        first = await ledger.entered(authorize, 5)
        assert (first.number, first.entry.reason) == (1, "INSUFFICIENT_FUNDS")
        assert await ledger.entered(authorize, 6) == first
        with pytest.raises(Precluded) as refused:
            await ledger.entered(authorize._replace(amount=PART), 6)
        assert refused.value.reason == "IDEMPOTENCY_MISMATCH"
        await ledger.tell(1)
        copytree(tmp_path, tmp_path / "killed")
    with Ledger(tmp_path / "killed" / "ledger") as ledger:
        assert await ledger.entered(authorize, 7) == first
        assert await ledger.listed(0, 10) == [first]
        assert await ledger.listed(1, 10) == []
        assert await ledger.listed(0, 10, 4) == []
        assert await ledger.told() == 1


async def test_what_comes_together_is_synced_together(tmp_path: Path) -> None:
    commits = 0

    def count(statement: str) -> None:
        nonlocal commits
        commits += statement == "COMMIT"

    with Ledger(tmp_path / "ledger") as ledger:
        ledger._base.set_trace_callback(count)
        payments = [request("authorize")._replace(key=f"{n}", payment_id=f"{n}") for n in range(99)]
        entries = await asyncio.gather(*(ledger.entered(each, 1) for each in payments))
        assert [number for number, _ in entries] == list(range(1, 100))
        assert commits <= 2


async def test_a_ledger_that_cannot_be_written_leaves_it_open(tmp_path: Path) -> None:
    with Ledger(tmp_path / "ledger") as ledger:
        ledger._base.execute("PRAGMA query_only = ON")
        with pytest.raises(Unsettled, match="not written"):
            await ledger.entered(request("authorize"), 1)
        ledger._base.execute("PRAGMA query_only = OFF")
        assert (await ledger.entered(request("authorize"), 1)).number == 1


def test_a_file_that_is_no_ledger_is_told(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("some text that is longer than nothing" * 9)
    with closing(sqlite3.connect(tmp_path / "later")) as other:
        other.execute("PRAGMA user_version = 7")
    for name, reason in (("text", "not a database"), ("later", "its format is 7")):
        with pytest.raises(CannotServe, match=reason):
            Ledger(tmp_path / name)


@pytest_asyncio.fixture
async def provider(tmp_path: Path) -> AsyncIterator[Callable[[Behaviour], Any]]:
    """A provider with some behaviour, and its ledger."""
    with Ledger(tmp_path / "ledger") as ledger:
        yield lambda behaviour: provider_service(ledger, behaviour, Random(1), False)


def stub(shop: Shop) -> Any:
    return provider_pb2_grpc.ProviderServiceStub(shop.channel)  # type: ignore[no-untyped-call]


async def test_an_answer_may_be_lost_and_is_given_again(provider: Any) -> None:
    euro = common_pb2.Money(currency_code="EUR", units=1)
    wanted = provider_pb2.ProviderRequest(key="k", payment_id="p", amount=euro, last_four="4242")
    async with running_shop(names=(), more=[provider(Behaviour(lost=1))]) as shop:
        with pytest.raises(grpc.aio.AioRpcError, match="lost") as lost:
            await stub(shop).Authorize(wanted)
        assert lost.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    async with running_shop(names=(), more=[provider(Behaviour())]) as shop:
        answer = await stub(shop).Authorize(wanted)
        assert (answer.result, answer.entry) == ("succeeded", 1)
        page = await stub(shop).ListLedger(provider_pb2.ListLedgerRequest())
        (entry,) = page.entries
        assert (entry.kind, entry.key, entry.amount) == ("authorize", "k", euro)
        for wrong in (ENTRIES_MAX + 1, -1):
            with pytest.raises(grpc.aio.AioRpcError):
                await stub(shop).ListLedger(provider_pb2.ListLedgerRequest(limit=wrong))
        wanted.key = ""
        with pytest.raises(grpc.aio.AioRpcError, match="has a key"):
            await stub(shop).Authorize(wanted)
