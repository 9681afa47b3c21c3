"""`dynamo-shop` usage errors, startup checks and table creation."""

import json
import socket
import tomllib
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from importlib.metadata import packages_distributions
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import structlog
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from shop.store import MemoryStore

from dynamo.config import builtin
from dynamo.toolkit.process.extras import format_install_line
from dynamo.toolkit.process.logs import log_as_json
from dynamo_client import InvalidRequest
from dynamo_shop.cli import main, payment
from dynamo_shop.cli.options import derive_peer_addresses
from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.services.payment.replay import ReplayReport
from dynamo_shop.store.tables import TableSpec, open_tables
from dynamo_shop.tools.local.plan import ShopLayout

COMMANDS = ("rebuild", "replay", "provider", "vault", "serve")
CommandResult = tuple[int, str, str]


@pytest.fixture
def command(capsys: pytest.CaptureFixture[str]) -> Iterator[Callable[..., CommandResult]]:
    """Run `dynamo-shop`; (status, stdout, stderr)."""

    def run(*arguments: str) -> CommandResult:
        with pytest.raises(SystemExit) as ended:
            main(arguments)
        output = capsys.readouterr()
        return ended.value.code or 0, output.out, output.err  # type: ignore[return-value]

    yield run
    structlog.reset_defaults()


@pytest.mark.slow
def test_every_missing_library_of_the_extra_is_named(
    command: Callable[..., CommandResult], monkeypatch: pytest.MonkeyPatch
) -> None:
    project = tomllib.loads((Path(__file__).parents[4] / "pyproject.toml").read_text())["project"]
    declared = {Requirement(text).name for text in project["optional-dependencies"]["shop"]}
    monkeypatch.setattr("dynamo.toolkit.process.command.find_spec", lambda name: None)
    status, _, errors = command("serve")
    modules, _, remedy = errors.removeprefix("dynamo-shop: ").partition(" not installed; ")
    assert (status, remedy) == (1, f"{format_install_line('shop')}\n")
    providers = packages_distributions()
    named = {canonicalize_name(name) for each in modules.split(", ") for name in providers[each]}
    assert declared - named == {"dynamo-kv"}


def test_help_everywhere(command: Callable[..., CommandResult]) -> None:
    for arguments in (["--help"], *([name, "--help"] for name in COMMANDS)):
        status, out, _ = command(*arguments)
        assert status == 0
        assert "--help" in out
    assert "7900" in out


def test_help_groups_every_command(command: Callable[..., CommandResult]) -> None:
    _, out, _ = command("--help")
    assert "Run services:\n  serve " in out
    assert "Other commands" not in out


@pytest.mark.parametrize(
    "arguments", [[], ["sell"], ["serve", "--port", "http"], ["serve", "--seeds", "nowhere:http"]]
)
def test_usage_errors_exit_with_status_2(
    command: Callable[..., CommandResult], arguments: list[str]
) -> None:
    status, _, err = command(*arguments)
    assert status == 2
    assert "Traceback" not in err


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--peer=providr=127.0.0.1:1", "unknown --peer 'providr'; choose from cart"),
        ("--peer=provider=127.0.0.1:x", "is not NAME=HOST:PORT"),
        ("--address=7900", "is not HOST:PORT"),
    ],
)
def test_invalid_address_is_reported(
    command: Callable[..., CommandResult], option: str, message: str
) -> None:
    status, _, err = command("replay", "--seeds", "127.0.0.1:1", option)
    assert (status, message in err) == (2, True)


def test_derived_peer_addresses_match_up(tmp_path: Path) -> None:
    plan = ShopLayout(8900, tmp_path)
    assert derive_peer_addresses(plan.shop) == {"vault": plan.vault, "provider": plan.provider}


def test_layout_has_three_nodes_in_each_region(tmp_path: Path) -> None:
    plan = ShopLayout(8900, tmp_path, regions=("eu", "us2"), wan_ms=80)
    assert plan.node_names == [node.name for node in builtin(3, regions=plan.regions).nodes]
    assert len(plan.nodes) == 6


@pytest.mark.parametrize("regions", ["", "eu,,us", "eu,eu"])
def test_bad_regions_are_refused(command: Callable[..., CommandResult], regions: str) -> None:
    status, _, err = command("move-tables", regions, "--seeds", "127.0.0.1:1")
    assert status == 2
    assert "distinct regions" in err


def test_moving_a_secured_shop_asks_for_the_admin(
    command: Callable[..., CommandResult], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("DYNAMO_SHOP_CREDENTIALS", str(tmp_path))
    status, _, err = command("move-tables", "eu", "--seeds", "127.0.0.1:1")
    assert status == 2
    assert "DYNAMO_TLS_CERT" in err


def test_unreachable_cluster_is_reported(command: Callable[..., CommandResult]) -> None:
    status, _, err = command("serve", "--seeds", "127.0.0.1:1", "--port", "0")
    assert status == 1
    assert err.startswith("dynamo-shop: no node answered at 127.0.0.1:1")


class Database:
    """A fake cluster; `is_late` simulates losing a race to create a table."""

    def __init__(self, **rules: str) -> None:
        self.rules = rules
        self.is_late = False

    def ring(self) -> Any:
        return SimpleNamespace(count_holders=dict)

    def table(self, name: str) -> str:
        return name

    async def tables(self) -> dict[str, Any]:
        numbers = {"n": 3, "r": 2, "w": 2}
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
        assert tables.overlapping_r("shop_product") == 2
    assert database.rules == {"cart": "lww", "shop_cart": "siblings", "shop_product": "lww"}


async def test_table_creation_outlasts_another_process_that_creates_many() -> None:
    class Contended(Database):
        async def create_table(self, name: str, *, timeout_ms: float = 5000, **fields: Any) -> None:
            if timeout_ms < 20_000:
                raise TimeoutError("another change won every epoch")
            await super().create_table(name, **fields)

    database: Any = Contended()
    await open_tables(database, SPECS)
    assert set(database.rules) == {"shop_cart", "shop_product"}


async def test_wrong_conflict_rule_is_reported() -> None:
    database: Any = Database(shop_cart="lww")
    with pytest.raises(CannotServe, match="shop_cart has conflict_rule: lww, the shop needs sibl"):
        await open_tables(database, SPECS)


def test_provider_needs_no_cluster(command: Callable[..., CommandResult], tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        status, _, err = command("provider", "--ledger", str(tmp_path / "ledger"), "--port", port)
    assert (status, "cannot be used for gRPC: it is in use" in err) == (1, True)


@pytest.mark.parametrize(
    "arguments", [("provider", "--ledger"), ("vault", "--key-file"), ("learn",)]
)
def test_missing_file_gives_a_one_line_error(
    command: Callable[..., CommandResult], arguments: tuple[str, ...], tmp_path: Path
) -> None:
    status, _, err = command(*arguments, str(tmp_path / "none" / "file"))
    assert (status, err.count("\n")) == (1, 1)
    assert f"{tmp_path}/none/file cannot be used" in err


def test_vault_rejects_a_world_readable_key(
    command: Callable[..., CommandResult], tmp_path: Path
) -> None:
    (tmp_path / "key").write_text("0" * 64)
    (tmp_path / "key").chmod(0o644)
    status, _, err = command("vault", "--key-file", str(tmp_path / "key"))
    assert (status, "others may read" in err) == (1, True)


@pytest.mark.parametrize("has_cards", [False, True])
def test_vault_creates_no_key_if_cards_exist(
    command: Callable[..., CommandResult],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    has_cards: bool,
) -> None:
    database: Any = Database(shop_vault="strong")
    database.strong = MemoryStore().strong
    if has_cards:
        database.strong("shop_vault").items[b"card-1", b""] = b"\x01", 1
    monkeypatch.setattr(payment, "connect_store", lambda *_: nullcontext(database))
    monkeypatch.setattr(payment, "run_server", lambda serving: serving.close())
    status, _, err = command("vault", "--key-file", str(tmp_path / "key"))
    assert (status, "put the file back" in err) == (int(has_cards), has_cards)
    assert (tmp_path / "key").exists() is not has_cards


def test_verify_fails_without_the_order_service(
    command: Callable[..., CommandResult], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def without_orders(*_: object) -> ReplayReport:
        return ReplayReport(entries=0)

    monkeypatch.setattr(payment, "_replay_payments", without_orders)
    status, _, err = command("replay", "--verify")
    assert (status, "not verified: no order service answers" in err) == (1, True)
    assert command("replay")[0] == 0


def test_version_is_printed(command: Callable[..., CommandResult]) -> None:
    status, out, _ = command("--version")
    assert (status, out.split()[0]) == (0, "dynamo-shop")


def test_logged_exception_has_its_traceback_without_local_values(capsys):
    def fail(number):
        raise KeyError("missing")

    log_as_json()
    try:
        fail("4242" * 4)
    except KeyError:
        structlog.get_logger().exception("failed")
    finally:
        structlog.reset_defaults()
    traceback = json.loads(capsys.readouterr().err)["exception"]
    assert "in fail" in traceback
    assert "4242" * 4 not in traceback
