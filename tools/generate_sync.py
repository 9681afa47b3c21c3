"""Generate the blocking client's forwarding methods: `python tools/generate_sync.py`.

In each target, the code after MARKER is replaced with a wrapper for every public method of the
asyncio class that is not written by hand above the marker. Other imports than LATE_IMPORTS are
maintained by hand.
"""

import ast
import re
import subprocess
import sys
from pathlib import Path
from textwrap import indent
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]
PACKAGE = ROOT / "client" / "dynamo_client"
MARKER = "# Generated below this line by tools/generate_sync.py; do not edit."

Function = ast.FunctionDef | ast.AsyncFunctionDef


class Target(NamedTuple):
    file: str
    source: str
    delegate: str
    """The expression that yields the asyncio object."""
    classes: tuple[str, ...] = ()
    """The asyncio classes to wrap. If empty, the module's functions are wrapped."""
    asyncio_only: tuple[str, ...] = ()


CRDTS = ("Part", "Counter", "Set", "Register", "Flag", "Maximum", "Map")
TARGETS = (
    Target(
        "sync/__init__.py",
        "database.py",
        "self._database",
        classes=("Database",),
        asyncio_only=(
            "ask",
            "change_members",
            "clone",
            "codec",
            "fingerprint",
            "is_strong",
            "require_table",
            "view",
        ),
    ),
    Target("sync/table.py", "table.py", "self._table", ("Table",)),
    Target("sync/strong.py", "strong.py", "self._table", ("StrongTable",), ("with_codec",)),
    Target("sync/mapping.py", "mapping.py", "mapping", ("TableMapping",), ("keys",)),
    Target("sync/documents.py", "documents.py", "self._part", CRDTS, ("of",)),
    Target("sync/security.py", "security.py", "self._security", ("Security",)),
    Target("sync/transactions.py", "transactions/manager.py", "self._manager", ("Transactions",)),
    Target(
        "sync/transactional.py", "transactions/table.py", "self._items", ("TransactionalTable",)
    ),
    Target("sync/commerce.py", "commerce/carts.py", "carts", ("Carts",)),
    Target("sync/commerce.py", "commerce/logins.py", "logins", ("Logins",)),
    Target("sync/commerce.py", "commerce/catalog.py", "catalog", ("Catalog",)),
    Target("sync_backups.py", "backups/__init__.py", "backups"),
)
SYNC_NAMES = {"Maximum": "Extreme", "Minimum": "Extreme"}
ITERATORS = (
    "Entries",
    "Changes",
    "StrongEntries",
    "StrongChanges",
    "TransactionalChanges",
    "Group",
    "Records",
    "Lock",
    "BatchWriter",
)
LATE_IMPORTS = {
    **dict.fromkeys(("Entries", "Changes", "StrongEntries", "StrongChanges"), "iterators"),
    **dict.fromkeys(("Counter", "Set", "Map"), "documents"),
    "Group": "group",
    "Lock": "locks",
    "BatchWriter": "batch_writer",
}
"""The classes that a table's methods import from `sync` when called, with their modules."""
CACHED_GET = """\
if self._cache is not None and not unsupported:
    items = self._items
    if items._cached and (hit := items._cached.find(key, sort_key, timeout_ms)):
        return items._decode_cached(hit)
"""
"""Serves a transactional table's cache hits in the calling thread."""
CALLBACK_TYPES = ("Callable[", "Condition", "Update")
AWAITABLE = r"Awaitable\[\w+(\[\w+\])?\]"
AWAITABLE_RESULT = re.compile(rf" \| {AWAITABLE}|{AWAITABLE} \| ")
"""The part of a callback's type that only the asyncio client accepts."""
WRAPPED_PARAMETERS = {
    "db": ("Database", "db._database"),
    "leases": ("'StrongTable'", "unwrap_leases(leases)"),
    "session": ("Session | None", "None if session is None else session._session"),
}
"""Parameters that take a blocking object: its type, and the expression that unwraps it."""


def generate() -> dict[Path, str]:
    """Return the up-to-date text of each target file."""
    files: dict[Path, str] = {}
    for target in TARGETS:
        path = PACKAGE / target.file
        files[path] = _generate_file(target, files.get(path) or path.read_text("utf-8"))
    return files


def _generate_file(target: Target, text: str) -> str:
    source = ast.parse((PACKAGE / target.source).read_text("utf-8"))
    for name in target.classes:
        scope = _find_class(ast.parse(text), SYNC_NAMES.get(name, name))
        text = _replace_wrappers(text, scope.body, _find_class(source, name).body, target)
    if not target.classes:
        text = _replace_wrappers(text, ast.parse(text).body, source.body, target)
    command = [sys.executable, "-m", "ruff", "format", "--config", "pyproject.toml", "-"]
    return subprocess.check_output(command, input=text, encoding="utf-8", cwd=ROOT)


def _find_class(module: ast.Module, name: str) -> ast.ClassDef:
    return {node.name: node for node in module.body if isinstance(node, ast.ClassDef)}[name]


def _replace_wrappers(
    text: str, body: list[ast.stmt], source: list[ast.stmt], target: Target
) -> str:
    lines, margin = text.splitlines(), " " * body[0].col_offset
    start = lines.index(margin + MARKER, body[0].lineno) + 1
    skipped = {node.name for node in body if isinstance(node, Function) and node.lineno < start}
    skipped.update(target.asyncio_only)
    lines[start : body[-1].end_lineno] = [
        indent(_render_wrapper(node, target), margin)
        for node in source
        if isinstance(node, Function) and not node.name.startswith("_") and node.name not in skipped
    ]
    return "\n".join(lines)


def _render_wrapper(function: Function, target: Target) -> str:
    docstring, result = ast.get_docstring(function), function.returns
    if docstring is None or result is None or function.decorator_list:
        raise ValueError(
            f"cannot wrap {function.name} in {target.source}: "
            "it needs a docstring, a return type and no decorator"
        )
    call = f"{target.delegate}.{function.name}({_forward_arguments(function.args)})"
    returns = ast.unparse(result)
    class_name = returns.strip("'").removeprefix("lazy.").partition("[")[0]
    if class_name == "Coroutine":
        returns = returns.removeprefix("Coroutine[Any, Any, ").removesuffix("]")
    is_async = class_name == "Coroutine" or isinstance(function, ast.AsyncFunctionDef)
    preamble = CACHED_GET if (target.delegate, function.name) == ("self._items", "get") else ""
    if is_async and target.delegate == "self._table":
        preamble = "connection, table = self._binding.resolve()\n"
        if function.name == "get":
            preamble += _render_local_get(function.args) + _render_blocking_get(function.args)
        call = f"connection.run({call.removeprefix('self._')})"
    elif (target.delegate, function.name) == ("self._part", "get"):
        preamble, call = f"value: {returns} = self._read()\n", "value"
    elif is_async and target.delegate == "self._part":
        preamble = "connection, part = self._binding.resolve()\n"
        call = f"connection.run({call.removeprefix('self._')})"
    elif is_async and target.delegate == "self._items":
        call = f"self._connector.call(lambda: {call})"
    elif target.delegate in ("mapping", "carts", "logins", "catalog"):
        preamble = f"connection, {target.delegate} = self._binding.resolve()\n"
        call = f"connection.run({call})"
    elif is_async:  # administration changes state that no reset could repair after an interrupt
        call = f"{'self._connector' if target.classes else 'db'}.wait(lambda: {call})"
    elif class_name in ITERATORS:
        call = f"{class_name}(self._connector.connection(), {call})"
    elif class_name in CRDTS or class_name in SYNC_NAMES:
        returns = SYNC_NAMES.get(class_name, returns)
        path = f"{target.delegate.removeprefix('self.')}.{function.name}"
        create = f'partial(call_method, self, "{path}", {_forward_arguments(function.args)})'
        call = f"{SYNC_NAMES.get(class_name, class_name)}(self._connector, {create})"
    if target.delegate == "self._table" and class_name in LATE_IMPORTS:
        names = f"{class_name}, unwrap_leases" if class_name == "Group" else class_name
        preamble = f"from dynamo_client.sync.{LATE_IMPORTS[class_name]} import {names}\n\n"
    for parameter in (*function.args.args, *function.args.kwonlyargs):
        if parameter.arg in WRAPPED_PARAMETERS:
            parameter.annotation = ast.Name(WRAPPED_PARAMETERS[parameter.arg][0])
    if "\n" in docstring:
        docstring += "\n"
    statement = call if returns == "None" else f"return {call}"
    body = indent(f'"""{docstring}"""\n{preamble}{statement}', "    ")
    parameters = AWAITABLE_RESULT.sub("", ast.unparse(function.args))
    parameters = parameters.replace("Condition[MaybeV]", "Callable[[MaybeV], bool]")
    return f"\ndef {function.name}({parameters}) -> {returns}:\n{body}"


def _render_local_get(parameters: ast.arguments) -> str:
    """An embedded store is read without the event loop, unless another option is set."""
    defaults = [
        f"{parameter.arg} is {ast.unparse(default)}"
        for parameter, default in zip(parameters.kwonlyargs, parameters.kw_defaults, strict=True)
        if default is not None and parameter.arg not in ("sort_key", "timeout_ms")
    ]
    found = "(item := table._get_locally(key, sort_key, timeout_ms)) is not None"
    conditions = "table._has_local_gets", *defaults, "not unsupported", found
    return f"if {' and '.join(conditions)}:\n    return item\n"


def _render_blocking_get(parameters: ast.arguments) -> str:
    """A get from a cluster needs no coroutine either, unless its first round fails."""
    arguments, conditions = ["key"], ["table._get_blocking is not None", "not unsupported"]
    for parameter, default in zip(parameters.kwonlyargs, parameters.kw_defaults, strict=True):
        if parameter.arg in ("sort_key", "r") or default is None:
            arguments.append(parameter.arg)
        else:
            conditions.append(f"{parameter.arg} is {ast.unparse(default)}")
    call = f"table._get_blocking({', '.join(arguments)})"
    body = f"item = {call}\nif item is not None:\n    return item\n"
    return f"if {' and '.join(conditions)}:\n{indent(body, '    ')}"


def _forward_arguments(parameters: ast.arguments) -> str:
    positional = (*parameters.posonlyargs, *parameters.args)
    arguments = [_unwrap(parameter) for parameter in positional if parameter.arg != "self"]
    if parameters.vararg:
        arguments.append(f"*{parameters.vararg.arg}")
    arguments += [f"{parameter.arg}={_unwrap(parameter)}" for parameter in parameters.kwonlyargs]
    if parameters.kwarg:
        arguments.append(f"**{parameters.kwarg.arg}")
    return ", ".join(arguments)


def _unwrap(parameter: ast.arg) -> str:
    if parameter.arg in WRAPPED_PARAMETERS:
        return WRAPPED_PARAMETERS[parameter.arg][1]
    name, annotation = parameter.arg, ast.unparse(parameter.annotation or ast.Name(""))
    if annotation.startswith("Iterable["):
        return f"as_list({name!r}, {name})"  # a caller's generator must run in the caller's thread
    if annotation == "Mapping[str, V]":
        return f"copy_values({name})"
    if annotation.startswith(CALLBACK_TYPES):
        return f"require_blocking({name!r}, {name})"
    return parameter.arg


if __name__ == "__main__":
    for path, content in generate().items():
        path.write_text(content, "utf-8")
