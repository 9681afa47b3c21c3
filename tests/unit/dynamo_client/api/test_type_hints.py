"""Frameworks evaluate annotations at run time, as they could in every release."""

import inspect
from collections.abc import Iterator
from typing import Any, get_type_hints

import pytest

import dynamo_client
from dynamo_client import backups, documents, sync, sync_backups


def list_annotated(exported: Any) -> Iterator[Any]:
    """Yield a function, or a class with its constructor, public methods and properties."""
    if inspect.isfunction(exported):
        yield exported
    elif inspect.isclass(exported):
        yield exported
        for name, member in inspect.getmembers(exported):
            function = member.fget if isinstance(member, property) else member
            is_public = not name.startswith("_") or name.endswith("__")
            if is_public and inspect.isfunction(function):
                yield function


@pytest.mark.parametrize("module", [dynamo_client, sync, documents, backups, sync_backups])
def test_every_public_annotation_can_be_evaluated(module: Any) -> None:
    failures = []
    for name in getattr(module, "__all__", vars(module)):
        for annotated in list_annotated(getattr(module, name)):
            try:
                if annotated.__module__.startswith("dynamo"):
                    get_type_hints(annotated)
            except (NameError, AttributeError, TypeError) as error:
                failures.append(f"{annotated.__qualname__}: {error}")
    assert failures == []


@pytest.mark.parametrize("package", [dynamo_client, sync])
def test_a_hint_is_the_exported_class(package: Any) -> None:
    assert get_type_hints(package.Table.watch)["return"].__origin__ is package.Changes
    assert get_type_hints(package.StrongTable.lock)["return"] is package.Lock
