"""Describe Python names by how callers reach them, never by the module that defines them."""

import ast
import dis
import inspect
import sys
from annotationlib import Format
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from typing import Any, get_args, get_origin

from interface_facts import REQUIRES, Snapshot

HANDLES = {"Changes", "Database", "Entries", "Group", "Session", "StrongTable", "Table"}
"""Classes that only the client instantiates. Their constructors are not public."""
PROTOCOL_METHODS = {
    f"__{name}__" for name in ("enter", "aenter", "iter", "aiter", "next", "anext", "await", "len")
}
INTERNAL = {
    "changes",
    "document",
    "instead_of",
    "more",
    "of",
    "only",
    "operations",
    "ready",
    "refusal",
    "take",
}
"""Undocumented members that only the client's own modules use."""
CHANGING_DEFAULTS = {"version_max"}
"""Parameters whose default follows the protocol version."""
RETURN_DEPTH = 2
"""How far unexported result types are followed: 2 reaches `table.map(key).flag(name).enable`."""


def describe_names(names: list[str]) -> Snapshot:
    """Describe each `module:name`, its members, and the unexported types that it returns."""
    exported = {name: _resolve(name) for name in names}
    classes = {value for value in exported.values() if inspect.isclass(value)}
    snapshot: Snapshot = {}

    def add_members(path: str, cls: type, depth: int) -> None:
        internal = INTERNAL if path.startswith("dynamo_client") else set()
        for member in _members(cls) - internal:
            remaining_depth = 0 if member in PROTOCOL_METHODS else depth
            add(f"{path}.{member}", getattr(cls, member, None), remaining_depth)

    def add(path: str, value: Any, depth: int) -> None:
        snapshot[path] = describe_signature(value) if inspect.isroutine(value) else []
        if inspect.isfunction(value) and depth and path.startswith("dynamo_client"):
            for cls in _own_classes(_return_type(value)):
                if cls not in classes:
                    add_members(f"{path}()", cls, depth - 1)

    for name, value in exported.items():
        add(name, value, RETURN_DEPTH)
        if inspect.isclass(value) and not name.startswith("dynamo_protos"):
            add_members(name, value, RETURN_DEPTH)
            snapshot[name] = _describe_class(name, value, classes)
    return snapshot


def describe_signature(function: Any) -> list[str]:
    """Describe positions, keywords and plain default values."""
    facts = []
    for position, parameter in enumerate(_signature(function).parameters.values()):
        name, default = parameter.name, parameter.default
        if name == "self":
            continue
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            facts.append(parameter.kind.description)
            continue
        if parameter.kind != parameter.KEYWORD_ONLY:
            facts.append(f"{name} at {position}")
        if parameter.kind != parameter.POSITIONAL_ONLY:
            facts.append(f"{name}=")
        if default is parameter.empty:
            facts.append(REQUIRES + name)
        elif isinstance(default, int | float | str | bytes) and name not in CHANGING_DEFAULTS:
            facts.append(f"{name}={default!r}")
    returns = getattr(_return_type(function), "__name__", "")
    is_async = inspect.iscoroutinefunction(function) or returns in ("Coroutine", "Awaitable")
    return [*facts, "async" if is_async else "sync"]


def _describe_class(name: str, cls: type, exported: set[type]) -> list[str]:
    bases = [
        base for base in cls.__mro__[1:-1] if base in exported or base.__module__ == "builtins"
    ]
    facts = [f"extends {base.__name__}" for base in bases]
    if issubclass(cls, Exception):
        facts.append(f"kind {getattr(cls, 'kind', None)}")
    has_constructor = inspect.isfunction(cls.__init__) or issubclass(cls, tuple)
    if has_constructor and name.partition(":")[2] not in HANDLES:
        facts += describe_signature(cls)
    return facts


def _resolve(name: str) -> Any:
    module, _, attribute = name.partition(":")
    try:
        return getattr(import_module(module), attribute)
    except AttributeError:
        return import_module(f"{module}.{attribute}")


def _members(cls: type) -> set[str]:
    """Return public methods, fields and the attributes that constructors assign."""
    names = set()
    for base in cls.__mro__:
        if base.__module__.startswith("dynamo"):
            names |= {*vars(base), *inspect.get_annotations(base)}
            if inspect.isfunction(base.__init__):
                code = dis.get_instructions(base.__init__)
                names |= {step.argval for step in code if step.opname == "STORE_ATTR"}
    return {name for name in names if not name.startswith("_") or name in PROTOCOL_METHODS}


def _signature(function: Any) -> inspect.Signature:
    # Annotations may name what only a type checker imports.
    return inspect.signature(function, annotation_format=Format.STRING)


def _return_type(function: Any) -> Any:
    function = inspect.unwrap(function)
    annotation = _signature(function).return_annotation
    if not isinstance(annotation, str):
        return annotation
    owner = getattr(function, "__globals__", {}).get(function.__qualname__.partition(".")[0])
    scopes = (owner, function)
    generics = {t.__name__: t for each in scopes for t in getattr(each, "__type_params__", ())}
    try:
        return eval(annotation, getattr(function, "__globals__", {}), generics)
    except NameError:
        return eval(annotation, _import_for_type_checking(function.__module__), generics)


@cache
def _import_for_type_checking(module: str) -> dict[str, Any]:
    """Return a module's names, with those that it imports under `if TYPE_CHECKING`."""
    names = {**vars(sys.modules[module])}
    for node in ast.parse(inspect.getsource(sys.modules[module])).body:
        if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            exec(ast.unparse(ast.Module(node.body, [])), names)
    return names


def _own_classes(annotation: Any) -> Iterator[type]:
    cls = get_origin(annotation) or annotation
    if inspect.isclass(cls) and cls.__module__.startswith("dynamo_client"):
        yield cls
    for argument in get_args(annotation):
        yield from _own_classes(argument)
