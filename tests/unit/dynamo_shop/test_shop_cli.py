"""What `dynamo-shop` answers to right and wrong usage, and what it wants of a cluster."""

import socket
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
import structlog
from shop_store import MemoryStore

from dynamo_client import InvalidRequest
from dynamo_shop.cli import main
from dynamo_shop.cli import payment as cli_payment
from dynamo_shop.cli.options import beside
from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.local.plan import Plan
from dynamo_shop.payment.replay import Account
from dynamo_shop.store.tables import TableSpec, open_tables

COMMANDS = ("rebuild", "replay", "provider", "vault", "serve")
Answer = tuple[int, str, str]


@pytest.fixture
def command(capsys: pytest.CaptureFixture[str]) -> Iterator[Callable[..., Answer]]:
    """Run `dynamo-shop`; (status, stdout, stderr)."""

    def run(*arguments: str) -> Answer:
        with pytest.raises(SystemExit) as ended:
            main(arguments)
        said = capsys.readouterr()
        return ended.value.code or 0, said.out, said.err  # type: ignore[return-value]

    yield run
    structlog.reset_defaults()


def test_help_everywhere(command: Callable[..., Answer]) -> None:
    for arguments in (["--help"], *([name, "--help"] for name in COMMANDS)):
        status, out, _ = command(*arguments)
        assert status == 0
        assert "--help" in out
    assert "7900" in out


@pytest.mark.parametrize(
    "arguments", [[], ["sell"], ["serve", "--port", "http"], ["serve", "--seeds", "nowhere:http"]]
)
def test_wrong_usage_is_told(command: Callable[..., Answer], arguments: list[str]) -> None:
    status, _, err = command(*arguments)
    assert status == 2
    assert "Traceback" not in err


@pytest.mark.parametrize(
    ("option", "told"),
    [
        ("--peer=providr=127.0.0.1:1", "'providr' is none of cart"),
        ("--peer=provider=127.0.0.1:x", "is not NAME=HOST:PORT"),
        ("--address=7900", "is not HOST:PORT"),
    ],
)
def test_a_mistyped_place_is_told(command: Callable[..., Answer], option: str, told: str) -> None:
    status, _, err = command("replay", "--seeds", "127.0.0.1:1", option)
    assert (status, told in err) == (2, True)


def test_vault_and_provider_are_looked_for_where_up_has_them(tmp_path: Path) -> None:
    plan = Plan(8900, tmp_path)
    assert beside(plan.shop) == {"vault": plan.vault, "provider": plan.provider}


def test_a_cluster_that_does_not_answer_is_told(command: Callable[..., Answer]) -> None:
    status, _, err = command("serve", "--seeds", "127.0.0.1:1", "--port", "0")
    assert status == 1
    assert err.startswith("dynamo-shop: no node answered at 127.0.0.1:1")


class Database:
    """A cluster with some tables; another process may be quicker to create one."""

    def __init__(self, **rules: str) -> None:
        self.rules = rules
        self.is_late = False

    async def tables(self) -> dict[str, Any]:
        numbers = {"n": 3, "w": 2}
        return {name: {"conflict_rule": rule, **numbers} for name, rule in self.rules.items()}

    async def create_table(self, name: str, *, conflict_rule: str, **fields: Any) -> None:
        self.rules[name] = conflict_rule
        if self.is_late:
            raise InvalidRequest("there is a table of that name")


SPECS = TableSpec("shop_cart", "siblings"), TableSpec("shop_product", "lww", {"r": 1})


@pytest.mark.parametrize("is_late", [False, True])
async def test_tables_are_created_once(is_late: bool) -> None:
    database: Any = Database(cart="lww")
    database.is_late = is_late
    for _ in range(2):
        tables = await open_tables(database, SPECS)
        assert tables.r_of_last_write("shop_product") == 2
    assert database.rules == {"cart": "lww", "shop_cart": "siblings", "shop_product": "lww"}


async def test_a_table_with_another_rule_is_told() -> None:
    database: Any = Database(shop_cart="lww")
    with pytest.raises(CannotServe, match="shop_cart has conflict_rule: lww, the shop needs sibl"):
        await open_tables(database, SPECS)


def test_the_provider_wants_no_cluster(command: Callable[..., Answer], tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        status, _, err = command("provider", "--ledger", str(tmp_path / "ledger"), "--port", port)
    assert (status, "cannot be used for gRPC: it is in use" in err) == (1, True)


@pytest.mark.parametrize(
    "arguments", [("provider", "--ledger"), ("vault", "--key-file"), ("learn",)]
)
def test_a_file_that_is_not_there_is_one_sentence(
    command: Callable[..., Answer], arguments: tuple[str, ...], tmp_path: Path
) -> None:
    status, _, err = command(*arguments, str(tmp_path / "none" / "file"))
    assert (status, err.count("\n")) == (1, 1)
    assert f"{tmp_path}/none/file cannot be used" in err


def test_a_vault_whose_key_others_may_read_does_not_start(
    command: Callable[..., Answer], tmp_path: Path
) -> None:
    (tmp_path / "key").write_text("0" * 64)
    (tmp_path / "key").chmod(0o644)
    status, _, err = command("vault", "--key-file", str(tmp_path / "key"))
    assert (status, "others may read" in err) == (1, True)


@pytest.mark.parametrize("has_cards", [False, True])
def test_no_new_key_is_made_beside_old_cards(
    command: Callable[..., Answer], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_cards: bool
) -> None:
    database: Any = Database(shop_vault="strong")
    database.strong = MemoryStore().strong
    if has_cards:
        database.strong("shop_vault").items[b"card-1", b""] = b"\x01", 1
    monkeypatch.setattr(cli_payment, "connect", lambda _: nullcontext(database))
    monkeypatch.setattr(cli_payment, "run_server", lambda serving: serving.close())
    status, _, err = command("vault", "--key-file", str(tmp_path / "key"))
    assert (status, "put the file back" in err) == (int(has_cards), has_cards)
    assert (tmp_path / "key").exists() is not has_cards


def test_what_was_not_verified_is_no_success(
    command: Callable[..., Answer], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def without_orders(*_: object) -> Account:
        return Account(entries=0)

    monkeypatch.setattr(cli_payment, "_replayed", without_orders)
    status, _, err = command("replay", "--verify")
    assert (status, "not verified: no order service answers" in err) == (1, True)
    assert command("replay")[0] == 0


def test_the_version_is_told(command: Callable[..., Answer]) -> None:
    status, out, _ = command("--version")
    assert (status, out.split()[0]) == (0, "dynamo-shop")
