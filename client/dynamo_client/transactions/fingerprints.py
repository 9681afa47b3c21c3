"""The fingerprint of a write transaction whose caller gives a token but no fingerprint.

Invariant: transactions whose items, code or data differ have different fingerprints, and the same
transaction has the same one in every process. Data means the values that a function binds, and the
global variables that it names. The functions, classes and modules of its own package count by what
it uses of them, and those of other packages by name.
"""

import dis
from collections.abc import Sequence
from datetime import tzinfo
from functools import lru_cache, partial
from inspect import isdatadescriptor
from logging import Logger
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.model.update_results import Delete, Keep
from dynamo.transactions.engine.commit import Target
from dynamo.transactions.values import Update
from dynamo_client._requests.call_keys import describe_value


def compute_fingerprint(targets: Sequence[Target], functions: Sequence[Update]) -> bytes:
    """Raises InvalidRequest if a function uses an object whose content cannot be compared."""
    items = [(target.table.name, target.key, target.sort_key) for target in targets]
    try:
        return ascii((items, [_describe(each, None, ()) for each in functions])).encode()
    except InvalidRequest, RecursionError, ValueError:
        raise InvalidRequest(
            "an action's function uses an object other than plain data, so a retry could not be "
            "told from another request; pass fingerprint=, such as the request's bytes"
        ) from None


def _describe(value: Any, user: FunctionType | None, outer: tuple[object, ...]) -> object:
    """`user` is the function that refers to the value. `outer` are being described already."""
    describe = partial(_describe, user=user, outer=outer)
    if isinstance(value, FunctionType):
        return _describe_function(value, outer) if value not in outer else value.__name__
    if isinstance(value, type | ModuleType):
        is_own = user is not None and _is_same_package(value, user) and value not in outer
        return value.__name__, _describe_attributes(value, user, outer) if user and is_own else ()
    if isinstance(value, CodeType):
        return value.co_code, value.co_names, [*map(describe, value.co_consts)]
    if isinstance(value, partial):
        arguments = [value.func, *value.args, *value.keywords.values()]
        return [*value.keywords], [*map(describe, arguments)]
    if isinstance(value, MethodType):
        return describe(value.__func__), describe(value.__self__)
    if isinstance(value, BuiltinFunctionType):
        is_bound = not isinstance(value.__self__, ModuleType | None)
        return value.__name__, describe(value.__self__) if is_bound else ()
    if isinstance(value, Keep | Delete | slice | tzinfo) or value is ...:
        return repr(value)
    return value.name if isinstance(value, Logger) else describe_value(value, is_exact=False)


def _describe_function(function: FunctionType, outer: tuple[object, ...]) -> object:
    closure = [cell.cell_contents for cell in function.__closure__ or ()]
    defaults = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
    variables = function.__globals__
    names = [name for name in _list_names(function.__code__, "LOAD_GLOBAL") if name in variables]
    used = [
        each.__name__
        if isinstance(each, FunctionType) and not _is_same_package(each, function)
        else each
        for each in map(variables.get, names)
    ]
    parts = [function.__code__, *defaults, *closure, *used]
    return [_describe(each, function, (*outer, function)) for each in parts]


def _describe_attributes(owner: object, user: FunctionType, outer: tuple[object, ...]) -> object:
    """Describe the attributes of a class or a module that a function may read."""
    names = _list_names(user.__code__, "LOAD_ATTR")
    attributes = [getattr(owner, name) for name in names if hasattr(owner, name)]
    plain = [each for each in attributes if not isdatadescriptor(each)]  # such as a tuple's field
    return [_describe(each, user, (*outer, owner)) for each in plain]


def _is_same_package(value: FunctionType | type | ModuleType, function: FunctionType) -> bool:
    module = value.__name__ if isinstance(value, ModuleType) else value.__module__
    return str(module).partition(".")[0] == str(function.__module__).partition(".")[0]


@lru_cache(maxsize=1024)
def _list_names(code: CodeType, instruction: str) -> tuple[str, ...]:
    names = [each.argval for each in dis.get_instructions(code) if each.opname == instruction]
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names += _list_names(constant, instruction)
    return tuple(names)
