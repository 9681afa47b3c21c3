"""The tree that expressions, legacy parameters and PartiQL all translate to."""

from collections.abc import Sequence
from dataclasses import dataclass

from dynamo.transactions.dynamodb.values import Value

Path = tuple[str | int, ...]
"""An attribute name, then map keys and list indexes."""

COMPARATORS = frozenset({"=", "<>", "<", "<=", ">", ">="})
CONDITION_FUNCTIONS = frozenset(
    {"attribute_exists", "attribute_not_exists", "attribute_type", "begins_with", "contains"}
)
_CONDITIONS = COMPARATORS | CONDITION_FUNCTIONS | {"AND", "OR", "NOT", "BETWEEN", "IN"}


@dataclass(frozen=True, slots=True)
class Attribute:
    """The value at a path of the item."""

    path: Path


@dataclass(frozen=True, slots=True)
class Constant:
    """A normalized value."""

    value: Value


@dataclass(frozen=True, slots=True)
class Placeholder:
    """A `:name`, which binding replaces with a Constant."""

    name: str


@dataclass(frozen=True, slots=True)
class Call:
    """An operator or a function, named as in expressions, with its operands."""

    name: str
    operands: tuple[Node, ...]


Node = Attribute | Constant | Placeholder | Call
Condition = Call


@dataclass(frozen=True, slots=True)
class Action:
    """One change of an update: set `path` to `operand`, or remove it if that is None.

    `ADD a :v` sets `a` to the call `ADD(a, :v)`, and DELETE works likewise.
    """

    path: Path
    operand: Node | None


def is_condition(node: Node) -> bool:
    """Return whether the node is true or false, as opposed to a value."""
    return isinstance(node, Call) and node.name in _CONDITIONS


def join_conditions(operator: str, conditions: Sequence[Condition]) -> Condition:
    """Combine one or more conditions with "AND" or "OR"."""
    return conditions[0] if len(conditions) == 1 else Call(operator, tuple(conditions))


def split_conjunction(condition: Condition) -> list[Condition]:
    """Return the conditions that are joined by AND, however they are parenthesized."""
    if condition.name != "AND":
        return [condition]
    parts = (each for each in condition.operands if isinstance(each, Call))
    return [leaf for part in parts for leaf in split_conjunction(part)]


def attribute_names(node: Node | None) -> set[str]:
    """Return the top-level attributes that the node reads."""
    if isinstance(node, Attribute):
        return {str(node.path[0])}
    if isinstance(node, Call):
        return set().union(*map(attribute_names, node.operands))
    return set()
