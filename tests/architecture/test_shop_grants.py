"""security/grants.toml lists exactly the RPCs that each service of the shop calls."""

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from dynamo_shop.gateway.routes import load_routes
from dynamo_shop.runtime.service import Service
from dynamo_shop.runtime.transport.rpcs import find_peers_with, find_rpc
from dynamo_shop.security.access import load_grants
from dynamo_shop.security.declarations import ALL_SERVICES

pytestmark = pytest.mark.slow

SHOP = Path(__file__).resolve().parents[2] / "services" / "dynamo_shop"
SHARED = ("runtime/events.py", "runtime/clients/*.py")
"""Code that calls RPCs on behalf of the services that use it."""
OPERATOR_ONLY = ("replay.py",)
REMEDY = "update services/dynamo_shop/security/grants.toml"


@cache
def parse(pattern: str) -> list[ast.Module]:
    files = [file for file in SHOP.glob(pattern) if file.name not in OPERATOR_ONLY]
    return [ast.parse(file.read_text()) for file in files]


def find_names(*trees: ast.AST) -> Iterator[str]:
    """Yield the names that code uses, with a leading dot for methods and fields."""
    for node in (node for tree in trees for node in ast.walk(tree)):
        if isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Attribute) and not ast.unparse(node.value).endswith("_pb2"):
            yield node.attr if ast.unparse(node.value) == "events" else f".{node.attr}"


def find_shared_code() -> Iterator[tuple[set[str], ast.AST]]:
    """Yield each shared function with the names through which it is reached."""
    for node in (node for pattern in SHARED for tree in parse(pattern) for node in tree.body):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield {node.name}, node
        elif isinstance(node, ast.ClassDef):
            for method in node.body:
                if isinstance(method, ast.FunctionDef | ast.AsyncFunctionDef):
                    yield {node.name, f".{method.name}"}, method


def is_rpc(name: str) -> bool:
    try:
        find_rpc(name)
    except LookupError, ImportError:
        return False
    return True


def find_calls(service: Service) -> dict[str, set[str]]:
    """Map each method that the service's code names to the declared peers that have it."""
    folder = "tools/simulated" if service.name == "provider" else "services"
    names, size = set(find_names(*parse(f"{folder}/{service.name}/**/*.py"))), 0
    while size != (size := len(names)):
        names |= set(find_names(*(code for path, code in find_shared_code() if path <= names)))
    methods = [name[1:] for name in names if name[0] == "." and name[1].isupper()]
    peers = (*service.needs, *service.uses)
    calls = {method: {peer for peer in peers if is_rpc(f"{peer}.{method}")} for method in methods}
    return {method: peers for method, peers in calls.items() if peers}


def find_gateway_calls() -> set[str]:
    """Return the RPCs of routes, and every other string that names an RPC."""
    nodes = (node for tree in parse("gateway/**/*.py") for node in ast.walk(tree))
    texts = {node.value for node in nodes if isinstance(node, ast.Constant)}
    texts |= {route.rpc for route in load_routes()}
    names = {each.name for each in ALL_SERVICES}
    return {text for text in map(str, texts) if text.partition(".")[0] in names and is_rpc(text)}


@pytest.mark.parametrize("service", ALL_SERVICES, ids=lambda service: service.name)
def test_service_is_granted_exactly_what_it_calls(service: Service) -> None:
    granted, calls = load_grants().get(service.name, frozenset()), find_calls(service)
    if service.name == "user":  # it finds these in the descriptors
        for method in ("ExportUserData", "EraseUserData"):
            calls[method] = set(find_peers_with(method))
            assert {f"{peer}.{method}" for peer in calls[method]} <= granted, REMEDY
    assert {rpc.partition(".")[2] for rpc in granted} == calls.keys(), REMEDY
    assert granted <= {f"{peer}.{method}" for method in calls for peer in calls[method]}, REMEDY


def test_gateway_is_granted_exactly_what_it_calls() -> None:
    assert load_grants()["gateway"] == find_gateway_calls(), REMEDY
