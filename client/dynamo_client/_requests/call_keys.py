"""The key under which `memoize` stores the result of a call.

Invariant: calls that a function could tell apart have different keys, so 1, 1.0, True and "1" do.
An argument is therefore described by its exact type and its content, and refused if its type may
hold more than that description. A key is the same in every process.

Invariant: different functions have different keys, unless the caller gives them one name. A name in
the source does not identify a function, because a factory or a loop makes many with that name. So
each decorator's wrapper is described too, by its code and the constants that it binds. A function
that binds anything else gets a random identity.

Invariant: calls that a user regards as the same have one *group*, which `invalidate` ends. A group
that is too wide costs only a recomputation, so it ignores all that may differ between processes:
the function's identity, and modules, whose name is `__main__` in one process and not in the next.
"""

import inspect
import logging
import sys
from annotationlib import Format
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from hashlib import sha256
from pathlib import PurePath
from types import BuiltinFunctionType, CodeType, EllipsisType, FunctionType, ModuleType
from typing import Any, NamedTuple
from uuid import UUID, uuid4

from dynamo.errors import InvalidRequest

_SCALARS = type(None), bool, float, complex, str, bytes, Decimal, UUID, date, timedelta, range
"""Types whose repr has their whole content."""
_PREFIX = "memoize:3:"
"""Keys with the prefixes of other formats are never read."""


class CallKey(NamedTuple):
    """Identifies a call."""

    group: str
    """The key of the item that holds the call's generation; see `memoized_results`."""
    call: str
    """A hash of the function's identity and the arguments."""

    def locate_result(self, generation: bytes) -> str:
        """Return the key of the result in this generation."""
        return _PREFIX + _hash((self.call, generation))


class CallKeys:
    """Builds the keys of one function's calls."""

    def __init__(self, function: Callable[..., Any], name: str | None) -> None:
        """Raises InvalidRequest."""
        if not isinstance(name, str | None):
            raise InvalidRequest(f"name must be str, not {type(name).__name__}")
        inner = inspect.unwrap(function)
        self._qualname: str = getattr(inner, "__qualname__", type(inner).__name__)
        self._group_name = name or self._qualname
        self._name = name or (uuid4().hex if _is_anonymous(function) else _identify(function))
        self._signature = _find_signature(function, follow_wrapped=False)
        self._inner_signature = _find_signature(function, follow_wrapped=True)
        self._is_wrapped = inner is not function
        self._class_name = self._qualname.rpartition(".")[0]
        is_in_class = self._class_name != "" and not self._class_name.endswith("<locals>")
        self.is_method = is_in_class and [*self._inner_signature.parameters][:1] == ["self"]

    def build(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> CallKey:
        """Raises InvalidRequest for an unsupported argument, and TypeError as the call would."""
        bound = self._signature.bind(*args, **kwargs)
        call = _hash((self._name, _describe_arguments(bound, is_exact=True)))
        group = _describe_arguments(bound, is_exact=False)
        if self._is_wrapped:
            # Behind a wrapper's `*args`, f(1) and f(x=1) differ. A wrapper may also add arguments.
            bound.apply_defaults()
            with suppress(TypeError, InvalidRequest):
                inner = self._inner_signature.bind(*bound.args, **bound.kwargs)
                group = _describe_arguments(inner, is_exact=False)
        return CallKey(_PREFIX + _hash((self._group_name, group)), call)

    def build_to_invalidate(
        self, instances: tuple[object, ...], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> list[CallKey]:
        """Return the calls that `invalidate` may mean. Raises like `build`.

        `instances` has the object to which the method is bound, if it is. `args` may also begin
        with `self`, which cannot be told from another argument of the same class.
        """
        has_self = self._is_instance(args[0]) if args else "self" in kwargs
        if self.is_method and not (instances or has_self):
            raise InvalidRequest(f"to invalidate {self._qualname}, pass its instance first")
        if not (instances and has_self):
            return [self.build((*instances, *args), kwargs)]
        keys = []
        with suppress(TypeError):
            keys.append(self.build((*instances, *args), kwargs))
        try:
            keys.append(self.build(args, kwargs))
        except TypeError:
            if not keys:
                raise
        return keys

    def _is_instance(self, value: object) -> bool:
        return any(each.__qualname__ == self._class_name for each in type(value).__mro__)


class _NoIdentity(Exception):
    """Why other processes cannot recognize a function."""


def _hash(description: object) -> str:
    return sha256(ascii(description).encode()).hexdigest()


def _find_signature(function: Callable[..., Any], *, follow_wrapped: bool) -> inspect.Signature:
    try:
        return inspect.signature(
            function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
        )
    except ValueError:  # a callable written in C, such as the wrapper of functools.cache
        return inspect.signature(lambda *args, **kwargs: None)


def _describe_arguments(bound: inspect.BoundArguments, *, is_exact: bool) -> list[object]:
    described: list[object] = []
    for name, parameter in bound.signature.parameters.items():
        value = bound.arguments.get(name, parameter.default)
        if parameter.kind is parameter.VAR_KEYWORD and name in bound.arguments:
            value = sorted(value.items())
        try:
            described.append((name, describe_value(value, is_exact=is_exact)))
        except (InvalidRequest, RecursionError) as error:
            if value is not parameter.default:  # a default is a part of the function's identity
                raise InvalidRequest(f"cannot memoize by `{name}`: {error}") from None
    return described


def _is_anonymous(function: Any) -> bool:
    """A lambda, a closure or a bound method has no name of its own, so it shares no entries."""
    inner = inspect.unwrap(function)
    if not inspect.isfunction(inner) or inspect.ismethod(function):
        return True
    is_closure = "<locals>" in inner.__qualname__ and inner.__closure__ is not None
    return is_closure or inner.__name__ == "<lambda>"


def _identify(function: Any) -> str:
    inner = inspect.unwrap(function)
    try:
        _check_defined_once(inner)
        return _hash(_describe_bound(function))
    except _NoIdentity as problem:
        _warn_once(inner.__qualname__, str(problem))
    except RecursionError:
        _warn_once(inner.__qualname__, "one of its decorators refers to itself")
    return uuid4().hex


@lru_cache(maxsize=1024)
def _warn_once(function: str, problem: str) -> None:
    logging.getLogger("dynamo_client").warning(
        "Other processes cannot reuse the results of %s, because %s; pass name= to memoize",
        function,
        problem,
    )


def _check_defined_once(function: FunctionType) -> None:
    """The functions that a module's loop defines may differ only in the globals that they read."""
    earlier: Any = function.__globals__.get(function.__qualname__)
    earlier = inspect.unwrap(earlier)
    if earlier is not function and getattr(earlier, "__code__", None) is function.__code__:
        raise _NoIdentity("it is defined more than once")


def _describe_bound(value: Any) -> object:
    """Describe a function, or a value that is a part of one. Raises _NoIdentity.

    A mutable value is refused, because equal ones may differ by the time of a call. Only `type`
    examines a value: `isinstance` would evaluate a lazy proxy, such as Django's `settings`.
    """
    kind = type(value)
    if kind is FunctionType:
        return "function", _locate(value), _describe_bound(_list_parts(value))
    if kind is CodeType:
        names = value.co_qualname, value.co_names, value.co_varnames, value.co_freevars
        return "code", _describe_bound(
            (value.co_code, value.co_exceptiontable, names, value.co_consts)
        )
    if kind is tuple:
        return "tuple", [*map(_describe_bound, value)]
    if kind is frozenset:
        return "frozenset", sorted(ascii(_describe_bound(each)) for each in value)
    if kind is slice:
        return "slice", _describe_bound((value.start, value.stop, value.step))
    if kind is EllipsisType or _is_library_name(value):
        return "name", getattr(value, "__module__", None), ascii(value)
    if kind in (int, datetime, time, *_SCALARS) or issubclass(kind, Enum | PurePath):
        with suppress(InvalidRequest):  # an enum's value may be anything
            return describe_value(value)
    raise _NoIdentity(f"it or a decorator binds an object of the type {kind.__name__}")


def _is_library_name(value: Any) -> bool:
    """Return whether the value is a built-in function or type, or a module's exception class."""
    if issubclass(type(value), BuiltinFunctionType):
        return isinstance(value.__self__, ModuleType)
    if not issubclass(type(value), type) or "<locals>" in value.__qualname__:
        return False
    return value.__module__ == "builtins" or issubclass(value, BaseException)


def _locate(function: FunctionType) -> str:
    """Return the name of the module whose globals the function reads, or the path of its script."""
    variables = function.__globals__
    name: str = variables.get("__name__", "")
    if getattr(sys.modules.get(name), "__dict__", None) is not variables:
        raise _NoIdentity("it or a decorator belongs to no imported module")
    if name not in ("__main__", "__mp_main__"):
        return name
    if function.__code__.co_filename.startswith("<"):
        raise _NoIdentity("it or a decorator belongs to no file")
    return function.__code__.co_filename


def _list_parts(function: FunctionType) -> tuple[object, ...]:
    """Return everything but its globals that decides what a function does."""
    try:
        closure = tuple(cell.cell_contents for cell in function.__closure__ or ())
    except ValueError:
        raise _NoIdentity("a decorator uses a variable that is not set yet") from None
    keyword_defaults = tuple((function.__kwdefaults__ or {}).items())
    # A wrapper that calls the wrapped function has it in its closure too.
    attributes = tuple(
        (name, value)
        for name, value in vars(function).items()
        if not any(value is each for each in closure)
    )
    return function.__code__, function.__defaults__, keyword_defaults, closure, attributes


def describe_value(value: Any, *, is_exact: bool = True) -> tuple[str, object]:
    """Unless `is_exact`, ignore the modules of types and the order of dicts."""
    kind = type(value)
    name = f"{kind.__module__}.{kind.__qualname__}" if is_exact else kind.__qualname__
    return name, _describe_content(value, is_exact=is_exact)


def _describe_content(value: Any, *, is_exact: bool) -> object:
    kind = type(value)
    describe = partial(describe_value, is_exact=is_exact)
    if kind is int:
        return hex(value)  # repr refuses huge ones
    if kind in _SCALARS or isinstance(value, PurePath):
        return ascii(value)
    if kind in (datetime, time):
        return value.isoformat(), value.fold, str(value.tzinfo)
    if kind in (list, tuple) or (isinstance(value, tuple) and hasattr(kind, "_fields")):
        return [*map(describe, value)]
    if kind is dict:
        items = [*map(describe, value.items())]
        return items if is_exact else sorted(items, key=ascii)
    if kind in (set, frozenset):
        return sorted(ascii(describe(each)) for each in value)
    if isinstance(value, Enum):
        return describe(value.value)
    if is_dataclass(kind):
        named = {field.name: getattr(value, field.name) for field in fields(value)}
        return describe(named | getattr(value, "__dict__", {}))
    raise InvalidRequest(
        f"a {kind.__name__} cannot be part of a key; pass plain values, such as its id"
    )
