"""The docstrings of the client's main calls explain exactly the arguments that they take."""

import inspect
import re

import pytest

import dynamo_client
from dynamo_client import backups, sync, sync_backups

CLASSES = (
    "Database",
    "Security",
    "Session",
    "Table",
    "StrongTable",
    "TableMapping",
    "Transactions",
    "Transaction",
    "TransactionalTable",
)
INTERNAL_METHODS = {"ask", "instead_of", "submit", "wait"}
"""Methods without an underscore that only the package itself calls."""
IMPLICIT_ARGUMENTS = {"self", "unsupported"}
"""`unsupported` collects the options of other table kinds, in order to refuse them."""
ENTRY = re.compile(r"(?m)^((?:`\w+`, )*`\w+`): \S+ \S")
"""A line such as "`start`, `ge`: the lowest sort key", which the reference shows as a list item."""


def list_calls():
    for package in (dynamo_client, sync):
        yield package.connect
        for owner in CLASSES:
            for name, method in inspect.getmembers(getattr(package, owner), inspect.isfunction):
                if not name.startswith("_") and name not in INTERNAL_METHODS:
                    yield method
    for module in (backups, sync_backups):
        for name, function in inspect.getmembers(module, inspect.isfunction):
            if not name.startswith("_") and function.__module__ == module.__name__:
                yield function


@pytest.mark.parametrize(
    "call", list(list_calls()), ids=lambda call: f"{call.__module__}.{call.__qualname__}"
)
def test_every_argument_is_explained(call):
    entries = ENTRY.findall(inspect.getdoc(call) or "")
    explained = re.findall(r"\w+", " ".join(entries))
    arguments = inspect.signature(call).parameters.keys() - IMPLICIT_ARGUMENTS
    assert sorted(explained) == sorted(arguments), "give each argument one line: `name`: meaning"
