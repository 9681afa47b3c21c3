"""The fingerprint of a write transaction whose caller gives a token but no fingerprint.

Invariant: transactions whose items, code or data differ have different fingerprints, and the same
transaction has the same one in every process. Data means the values that a function binds, and the
global variables that it names. Global functions, classes and modules count by name.
"""

import dis
from collections.abc import Sequence
from datetime import tzinfo
from functools import lru_cache, partial
from logging import Logger
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.model.update_results import Delete, Keep
from dynamo.transactions.engine.commit import Target
from dynamo.transactions.values import Update
from dynamo_client._requests.call_keys import describe_value

_NAMED = FunctionType, BuiltinFunctionType, type, ModuleType


def compute_fingerprint(targets: Sequence[Target], functions: Sequence[Update]) -> bytes:
    """Raises InvalidRequest if a function uses an object whose content cannot be compared."""
    items = [(target.table.name, target.key, target.sort_key) for target in targets]
    try:
        return ascii((items, [*map(_describe, functions)])).encode()
    except InvalidRequest, RecursionError, ValueError:
        raise InvalidRequest(
            "an action's function uses an object other than plain data, so a retry could not be "
            "told from another request; pass fingerprint=, such as the request's bytes"
        ) from None


def _describe(value: Any) -> object:
    if isinstance(value, FunctionType):
        closure = [cell.cell_contents for cell in value.__closure__ or ()]
        defaults = [*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()]
        variables = value.__globals__
        named = [variables[name] for name in _list_globals(value.__code__) if name in variables]
        bound = [*map(_describe, [value.__code__, *defaults, *closure])]
        return bound, [*map(_describe_global, named)]
    if isinstance(value, CodeType):
        return value.co_code, value.co_names, [*map(_describe, value.co_consts)]
    if isinstance(value, partial):
        arguments = [value.func, *value.args, *value.keywords.values()]
        return [*value.keywords], [*map(_describe, arguments)]
    if isinstance(value, MethodType):
        return _describe(value.__func__), _describe(value.__self__)
    if isinstance(value, BuiltinFunctionType) and not isinstance(value.__self__, ModuleType):
        return value.__name__, _describe(value.__self__)
    if isinstance(value, Keep | Delete | slice | tzinfo) or value is ...:
        return repr(value)
    if isinstance(value, Logger):
        return value.name
    return value.__name__ if isinstance(value, _NAMED) else describe_value(value, is_exact=False)


def _describe_global(value: Any) -> object:
    return value.__name__ if isinstance(value, FunctionType) else _describe(value)


@lru_cache(maxsize=1024)
def _list_globals(code: CodeType) -> tuple[str, ...]:
    names = [each.argval for each in dis.get_instructions(code) if each.opname == "LOAD_GLOBAL"]
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names += _list_globals(constant)
    return tuple(names)
