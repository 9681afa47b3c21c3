"""Carries the stored fields that a type lacks through an update.

A field is unknown if it is stored, but absent when the decoded value is dumped again. It returns to
the object that had it: the same object, wherever the update has moved it; or else the one in the
same field or under the same key; or, in a list or set, an equal one. A position proves nothing,
because the update may have removed one element and added another.

A field is dropped if it would change the value that is read back. For example, a validator that
copies a former field `cost` into `price` would overwrite each new price with the old one.
"""

from collections import defaultdict, deque
from collections.abc import Collection, Iterator, Mapping
from typing import Any, NamedTuple

import msgspec


class UnknownField(NamedTuple):
    """A field to add to a map, or to append to the array of an `array_like` struct."""

    name: str
    """Such as `Order.coupon`."""
    container: Any
    key: Any
    value: Any

    def add(self) -> None:
        if isinstance(self.container, dict):
            self.container[self.key] = self.value
        else:
            self.container.append(self.value)


class _Part(NamedTuple):
    """A map or list within a value that was read."""

    value: Any
    known: Any
    """Its dump before the update function ran."""
    unknown: dict[Any, Any]
    children: dict[Any, _Part]

    def list_unknown(self) -> Iterator[str]:
        yield from (_name_field(self.value, key) for key in self.unknown)
        for child in self.children.values():
            yield from child.list_unknown()


class UnknownFields:
    """The unknown fields of an item's siblings. Dumps and stored values are maps and lists."""

    def __init__(self) -> None:
        self.losses: list[str] = []
        """What `find` could not keep. The texts have names of types and fields, but no data."""
        self._unexamined: list[tuple[Any, Any, Any]] = []
        self._roots: list[_Part] = []
        self._by_identity: dict[int, _Part] = {}

    def remember(self, value: Any, known: Any, stored: Any) -> None:
        """Note a decoded sibling and its dump, before the caller can modify it."""
        self._unexamined.append((value, known, stored))
        if self._roots or known != stored:
            self._roots += filter(None, [self._examine(*each) for each in self._unexamined])
            self._unexamined.clear()

    def __bool__(self) -> bool:
        return any(any(root.list_unknown()) for root in self._roots)

    def find(self, value: Any, dump: Any) -> list[UnknownField]:
        """Return the fields that belong in the dump of the updated value."""
        self.losses = []
        return list(self._find(value, dump, self._roots))

    def _examine(self, value: Any, known: Any, stored: Any) -> _Part | None:
        if not isinstance(known, dict | list) or type(stored) is not type(known):
            return None
        stored_members, members = _as_map(stored), _as_map(known)
        unknown = {key: each for key, each in stored_members.items() if key not in members}
        if isinstance(value, set | frozenset):
            stored_members = {key: _find_stored(each, stored) for key, each in members.items()}
        has_other_keys = isinstance(value, Mapping) and members.keys() - stored_members.keys()
        if has_other_keys or _is_collection(value, known):
            unknown = {}  # the type has converted or filtered them
        children = {
            key: child
            for key, member in _list_members(value, known).items()
            if (child := self._examine(member, members[key], stored_members.get(key)))
        }
        part = _Part(value, known, unknown, children)
        if value is not None:
            self._by_identity[id(value)] = part
        return part

    def _find(self, value: Any, dump: Any, before: list[_Part]) -> Iterator[UnknownField]:
        """`before` has the parts that were in this place, one for each sibling."""
        if not isinstance(dump, dict | list):
            return
        if (own := self._by_identity.get(id(value))) is not None:
            others = [part for part in before if part is not own]
            before = [own, *others] if len(others) < len(before) else [own]
        before = [part for part in before if _is_same_kind(part, value, dump)]
        members = _list_members(value, dump)
        if _is_collection(value, dump):
            matches = self._match_elements(members, dump, before)
        else:
            matches = {
                key: [part.children[key] for part in before if key in part.children]
                for key in members
            }
            yield from self._unite(value, dump, before)
        for key, member in members.items():
            yield from self._find(member, dump[key], matches[key])

    def _unite(self, value: Any, dump: Any, before: list[_Part]) -> Iterator[UnknownField]:
        """Yield each field that any sibling has, with the value from the first."""
        united: dict[Any, Any] = {}
        for part in before:
            for key, stored in part.unknown.items():
                if repr(united.setdefault(key, stored)) != repr(stored):
                    self.losses.append(
                        f"siblings differ in {_name_field(value, key)}, which this type lacks, so "
                        "one value would be lost; add the field to the type and merge it"
                    )
        present = _as_map(dump)
        for key, stored in united.items():
            if key not in present:
                yield UnknownField(_name_field(value, key), dump, key, stored)

    def _match_elements(
        self, members: dict[int, Any], dump: Any, before: list[_Part]
    ) -> dict[int, list[_Part]]:
        """Return each element's earlier parts: from each sibling, itself or else an equal one."""
        matches: dict[int, list[_Part]] = {at: [] for at in members}
        own = {at: self._by_identity.get(id(member)) for at, member in members.items()}
        kept = {id(part) for part in own.values()}
        dropped: list[_Part] = []
        for collection in before:
            elements = {id(part) for part in collection.children.values()}
            unused: defaultdict[str, deque[_Part]] = defaultdict(deque)
            for part in collection.children.values():
                if id(part) not in kept:
                    unused[repr(part.known)].append(part)
            for at, itself in own.items():
                if itself is not None and id(itself) in elements:
                    matches[at].append(itself)
                elif equal := unused.get(repr(dump[at] if itself is None else itself.known)):
                    matches[at].append(equal.popleft())
            dropped += [part for parts in unused.values() for part in parts]
        if any(own[at] is None and not matches[at] for at in members):
            self.losses += [
                f"{name}, which this type lacks, would be lost with an element that was removed or "
                "rebuilt; modify the element in place, remove it in an update of its own, or add "
                "the field to the type"
                for part in dropped
                for name in part.list_unknown()
            ]
        return matches


def _as_map(dump: Any) -> dict[Any, Any]:
    return dump if isinstance(dump, dict) else dict(enumerate(dump))


def _list_members(value: Any, dump: Any) -> dict[Any, Any]:
    """Return the objects behind a dump's keys or positions; None where there is none to find."""
    value, keys = _unwrap(value), _as_map(dump)
    members: Collection[Any] = ()
    if isinstance(value, msgspec.Struct):
        fields = msgspec.structs.astuple(value)
        if isinstance(dump, list):
            has_tag = value.__struct_config__.tag is not None
            return {at: each for at, each in enumerate(fields, has_tag) if at in keys}
        by_name = dict(zip(value.__struct_encode_fields__, fields, strict=True))
        return {key: by_name.get(key) for key in keys}
    if isinstance(value, Collection):
        members = value.values() if isinstance(value, Mapping) else value
    if len(members) == len(keys):
        return dict(zip(keys, members, strict=True))
    return {key: getattr(value, key, None) if isinstance(key, str) else None for key in keys}


def _unwrap(value: Any) -> Any:
    return value.root if getattr(value, "__pydantic_root_model__", False) else value


def _is_collection(value: Any, dump: Any) -> bool:
    """Whether the dump is a list whose positions are not fields."""
    is_record = isinstance(value, msgspec.Struct) or hasattr(value, "_fields")
    return isinstance(dump, list) and not is_record


def _is_same_kind(part: _Part, value: Any, dump: Any) -> bool:
    """Whether the value continues the part, unlike another member of a union."""
    if type(dump) is not type(part.known):
        return False
    is_related = isinstance(value, type(part.value)) or isinstance(part.value, type(value))
    return is_related or isinstance(value, dict) or _is_collection(value, dump)


def _find_stored(known: Any, elements: Collection[Any]) -> Any:
    """Return the stored form of a set's element; the set has lost their order."""
    return next((each for each in elements if _agrees(known, each)), None)


def _agrees(known: Any, stored: Any) -> bool:
    if not isinstance(known, dict | list) or type(stored) is not type(known):
        return bool(known == stored)
    known, stored = _as_map(known), _as_map(stored)
    return all(_agrees(known[key], stored[key]) for key in known.keys() & stored.keys())


def _name_field(value: Any, key: Any) -> str:
    return f"{type(value).__name__}.{key}"
