"""Every call accepts each type that its signature admits, including subclasses such as enums.

The calls and their parameters are found by inspection, so a new one fails until it has a sample.
The blocking client is used because it forwards its arguments to the asyncio client.
"""

import inspect
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from enum import Enum
from types import MappingProxyType, NoneType, UnionType
from typing import Any, Literal, TypeVar, Union, Unpack, get_args, get_origin, get_type_hints

import pytest

from dynamo_client import sync
from dynamo_node import Embedded, ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]

SUBJECTS = {
    "table": lambda db: db.table("session"),
    "documents": lambda db: db.table("document"),
    "strong": lambda db: db.strong("ledger"),
    "mapping": lambda db: db.mapping("ledger"),
    "transactional": lambda db: db.transactions.table("items"),
    "counter": lambda db: db.table("document").counter("counter"),
    "map": lambda db: db.table("document").map("map"),
    "maximum": lambda db: db.table("document").map("map").maximum("maximum"),
    "session": lambda db: db.session(),
    "database": lambda db: db,
    "transactions": lambda db: db.transactions,
}
SLOWEST = "database", "transactions"
DOCUMENT_CALLS = {"counter", "set", "map"}
UNTESTED = {
    "table": DOCUMENT_CALLS,
    "database": {"add_region", "evict_region", "init_region", "remove_region", "submit", "wait"},
    "transactions": {"convert_grants", "grant", "maintain", "move_table"},
}
"""These need another kind of table, regions or users, or they never return."""
NUMBERS = itertools.count()
NAMES = (f"name{number}" for number in NUMBERS)
INDEX = sync.Index("by_name", sync.Field("name"), sync.Field("rank"))

SAMPLES = {
    "key start prefix gt ge": ["k", b"k"],
    "stop lt le": ["z", b"z"],
    "sort_key": ["", b""],
    "value old new default holder metadata amount number minimum r pr w limit segments slices": [1],
    "segment shard if_version": [0],
    "maximum timeout_ms wait_ms patience_ms lease_ms processing_ms slow_ms": [60_000],
    "ttl": [3600, "1h", timedelta(hours=1)],
    "seconds wait_s": [2],
    "keys": [["k"]],
    "writes": [[("k", 1)]],
    "values other": [{"k": 1}],
    "fn condition merge check": [lambda _: 1],
    "change": [lambda spec: spec],
    "codec": [sync.MSGPACK],
    "cache": [sync.ReadCache("1s")],
    "name": ["field"],
    "index": ["by_name"],
    "indexes": [[INDEX]],
    "expiry": [sync.Field("until", "number")],
    "level": ["info"],
    "token": ["token", b""],
    "fingerprint readers": [b""],
}


@pytest.fixture(
    scope="module", params=["cluster", pytest.param("embedded", marks=pytest.mark.long)]
)
def db(request, tmp_path_factory):
    with ThreadedCluster(nodes=1) as cluster:
        is_embedded = request.param == "embedded"
        seed = Embedded(tmp_path_factory.mktemp("store")) if is_embedded else cluster.seeds
        with sync.connect(seed) as db:
            db.alter_table("ledger", ttl=3600)
            db.alter_table("session", ttl=3600.0)
            db.transactions.create_table("items", indexes=[INDEX], change_log=True)
            for kind, sort_key in itertools.product(("table", "strong", "transactional"), "abc"):
                SUBJECTS[kind](db).put("k", {"name": "k", "rank": "m"}, sort_key=sort_key)
            yield db


def find_samples(db, kind, call, name):
    """Return valid arguments, or None if this cluster has none."""
    subject, method, transactions = call.__self__, call.__name__, db.transactions
    match kind, method, name:
        case _, _, "regions" | "operation_id":
            return None
        case _, "create_table" | "drop_table", "name":
            table = next(NAMES)
            if method == "drop_table":
                subject.create_table(table)
            return [table]
        case _, "create_index" | "drop_index", "index":
            index = sync.Index(next(NAMES), sync.Field("other"))
            if method == "create_index":
                return [index]
            subject.create_index("items", index)
            return [index.name]
        case "database" | "session", _, "name" | "table":
            return ["ledger" if method in ("strong", "mapping") else "cart"]
        case "transactions", _, "name" | "table":
            return ["items", transactions.describe_table("items")]
        case _, "lock", "key":
            return ["lock", b"lock"]
        case _, "group", "name":
            return [next(NAMES)]
        case "documents", _, "key":
            return [method, method.encode()]
        case (_, "read_log", "after") | (_, "ping", "tables"):
            return None
        case _, _, "after":
            entries = call(*{"scan": (), "query": ("k",), "query_index": ("by_name", "k")}[method])
            first = next(entries)
            return [entries.cursor, first]
        case _, _, "cursor":
            (changes := subject.watch()).begin()
            return [changes.cursor]
    dynamic = {
        "context": lambda: subject.get("k").context,
        "session": db.session,
        "leases": lambda: db.strong("ledger"),
        "node": lambda: next(iter(db.status()["nodes"])),
        "log": lambda: transactions.list_logs("items")[0],
        "items": lambda: [(transactions.table("items"), "k")],
        "actions": lambda: [sync.Action(transactions.table("items"), "k", lambda _: 1)],
    }
    if name in dynamic:
        return [dynamic[name]()]
    (samples,) = [each for names, each in SAMPLES.items() if name in names.split()]
    return samples


def as_subclass(value):
    return type("Subclass", (type(value),), {})(value)


def as_enum(value):
    return Enum("Choice", {"MEMBER": value}, type=type(value)).MEMBER


def list_variants(hint):
    """Yield the type of a sample, or None to need none, and a function that converts the sample."""
    base = get_origin(hint) or hint
    if base in (Union, UnionType):
        for member in get_args(hint):
            yield from list_variants(member)
    elif base in (NoneType, bool, Literal):
        for value in {NoneType: [None], bool: [False, True]}.get(base, get_args(hint)):
            yield None, lambda _, value=value: value
    elif base in (str, bytes, int):
        yield from ((base, convert) for convert in (base, as_subclass, as_enum))
    elif base is float:
        yield from ((int, each) for each in (int, float, as_enum, lambda n: as_subclass(float(n))))
    elif base in (Iterable, Sequence):
        yield from (
            (list, each) for each in (list, tuple, iter if base is Iterable else as_subclass)
        )
    elif base is Mapping:
        yield from ((dict, convert) for convert in (dict, MappingProxyType))
    else:
        assert base is not Callable or "Awaitable" not in str(hint), "it cannot be awaited"
        yield object if base is Any or isinstance(base, TypeVar) else base, lambda value: value


def list_parameters(call):
    """Yield each parameter's name and type, and whether it is required."""
    hints = get_type_hints(call)
    for name, parameter in inspect.signature(call).parameters.items():
        if get_origin(hints[name]) is Unpack:
            options = get_type_hints(get_args(hints[name])[0])
            yield from ((option, hint, False) for option, hint in options.items())
        elif parameter.kind not in (parameter.VAR_KEYWORD, parameter.POSITIONAL_ONLY):
            yield name, hints[name], parameter.default is parameter.empty


def use(result):
    """Make an object send the arguments that it was opened with."""
    if hasattr(result, "__enter__"):
        with result:
            pass
    elif hasattr(result, "begin"):
        result.begin()
    elif isinstance(result, Iterator):
        list(result)
    elif hasattr(result, "atomic"):
        result.get()
        if hasattr(result, "add"):
            result.add(1)
    elif hasattr(result, "name") and hasattr(result, "get"):
        result.get("k")


def list_refusals(db, kind, call):
    parameters = list(list_parameters(call))
    for name, hint, _ in parameters:
        for base, convert in list_variants(hint):
            needed = [each for each, _, is_required in parameters if is_required and each != name]
            samples = {each: find_samples(db, kind, call, each) for each in needed}
            own = find_samples(db, kind, call, name) if base else [None]
            if None in (own, *samples.values()):
                continue
            value = convert(next(each for each in own if isinstance(each, base or object)))
            arguments = {each: found[0] for each, found in samples.items()}
            if (kind, call.__name__) == ("database", "alter_table"):
                arguments["ttl"] = 3600 + next(NUMBERS)
            if call.__name__ == "configure_log":
                arguments |= {"level": "info", "slow_ms": 60_000}
            try:
                with suppress(sync.PreconditionFailed, sync.NotFound):
                    use(call(**arguments | {name: value}))
            except Exception as error:
                if error.args != ("k",):  # a mapping's KeyError
                    yield f"{call.__name__}({name}={type(value).__name__} {value!r:.40}): {error!r}"


@pytest.mark.parametrize(
    "kind",
    [pytest.param(kind, marks=[pytest.mark.long] if kind in SLOWEST else []) for kind in SUBJECTS],
)
def test_no_admitted_type_is_refused(db, kind):
    subject = SUBJECTS[kind](db)
    methods = {name for name, _ in inspect.getmembers(type(subject), inspect.isfunction)}
    methods = DOCUMENT_CALLS if kind == "documents" else methods - UNTESTED.get(kind, set())
    calls = [getattr(subject, name) for name in sorted(methods) if not name.startswith("_")]
    refusals = [each for call in calls for each in list_refusals(db, kind, call)]
    assert not refusals, "\n".join(refusals)


def test_an_enum_stands_for_its_value(db):
    db.transactions.create_table(as_enum("named"))
    db.transactions.table(as_enum("named")).put(as_enum("key"), 1)
    db.mapping(as_enum("mapped")).set_many({as_enum("key"): 1})
    assert db.transactions.table("named").get("key") == db.mapping("mapped")["key"] == 1
