"""Plan a statement for a key schema.

Invariant: the key ranges of a SELECT are disjoint and contain every item that meets its WHERE
clause. They may contain more, because the whole clause is also the filter.
"""

from collections import defaultdict

from dynamo.transactions.dynamodb.values import Item, KeySchema
from dynamo.transactions.dynamodb.values.keys import MAX_SORT_KEY_BYTES
from dynamo_ddb.errors import ValidationException
from dynamo_ddb.expressions import Condition, KeyRange
from dynamo_ddb.expressions.key_ranges import KeyTerm, read_key_term
from dynamo_ddb.expressions.tree import Attribute, Call, join_conditions, split_conjunction
from dynamo_ddb.partiql.parser import Statement
from dynamo_ddb.partiql.plans import CheckPlan, DeletePlan, InsertPlan, Plan, SelectPlan, UpdatePlan

MAX_PARTITIONS = 50
MAX_INTERSECTIONS = 5_000
"""An AND with more combinations than this leaves one of its operands to the filter."""

_AFTER_ALL_KEYS = b"\xff" * (MAX_SORT_KEY_BYTES + 1)

_Span = tuple[bytes, bytes]
"""The encoded values of one attribute from a start up to, but excluding, a stop."""
_Region = tuple[_Span, ...]
"""A span for each key attribute. That of a partition attribute has one value, or is `_ANY`."""

_ANY: _Span = b"", _AFTER_ALL_KEYS


def plan_statement(statement: Statement, schema: KeySchema) -> Plan:
    """Return the plan, given the schema of the statement's index, or else of its table."""
    if statement.item is not None:
        return InsertPlan(schema.extract_key(statement.item), statement.item)
    where = statement.where
    key, others = _split_key(where, schema)
    if statement.is_read:
        return _plan_select(statement, schema, None if statement.index else key)
    if key is None or where is None:
        raise ValidationException(
            "Where clause does not contain a mandatory equality on all key attributes"
        )
    if statement.update is not None:
        statement.update.check_keys(schema)
        return UpdatePlan(key, statement.update, where, statement.return_values)
    if statement.is_check:
        return CheckPlan(key, where)
    is_absent = Call("attribute_not_exists", (Attribute((schema.partition.name,)),))
    condition = join_conditions("OR", [is_absent, where]) if others else None
    return DeletePlan(key, condition, statement.return_values)


def _read_term(condition: Condition, schema: KeySchema) -> KeyTerm | None:
    """Return the condition as a term on a key attribute, or None if it is anything else."""
    try:
        term = read_key_term(condition)
    except ValidationException:
        return None
    if term.name not in schema.names:
        return None
    attribute = schema.attributes[schema.names.index(term.name)]
    for value in term.values:
        if attribute.type not in value:
            raise ValidationException(
                "Key attribute's data type should match its data type in table's schema: "
                f"Key {term.name}"
            )
        if term.operator == "=":
            schema.check_value(attribute, value)
    return term


def _split_key(where: Condition | None, schema: KeySchema) -> tuple[Item | None, bool]:
    """Return the key if the clause fixes all of it, and whether the clause demands more."""
    conditions = [] if where is None else split_conjunction(where)
    key: Item = {}
    for condition in conditions:
        if (term := _read_term(condition, schema)) and term.operator == "=":
            key.setdefault(term.name, term.values[0])
    return key if len(key) == len(schema.names) else None, len(conditions) > len(key)


def _plan_select(statement: Statement, schema: KeySchema, key: Item | None) -> SelectPlan:
    where = statement.where
    if where is None and statement.order:
        raise ValidationException(
            "Must have WHERE clause in the statement when using ORDER BY clause."
        )
    regions = [_select_all(schema)] if where is None else _find_regions(where, schema)
    partitions = _merge(regions, schema)
    backward_partitions, descending = _read_order(statement, schema, partitions, regions)
    if partitions is None:
        return SelectPlan(None, None, where, False, statement.columns)
    if len(partitions) > MAX_PARTITIONS:
        raise ValidationException("Too many decomposed read operations for a given query.")
    ranges = tuple(
        each
        for partition in (partitions[::-1] if backward_partitions else partitions)
        for each in (partition[::-1] if descending else partition)
    )
    return SelectPlan(key, ranges, where, descending, statement.columns)


def _read_order(
    statement: Statement,
    schema: KeySchema,
    partitions: list[list[KeyRange]] | None,
    regions: list[_Region],
) -> tuple[bool, bool]:
    """Return whether the partition keys descend, and whether the sort keys do."""
    if not statement.order:
        return False, False
    if partitions is None:
        raise ValidationException(
            "Must have at least one non-optional hash key condition in WHERE clause when using "
            "ORDER BY clause."
        )
    directions: dict[str, bool] = {}
    for path, is_descending in statement.order:
        if len(path) > 1 or path[0] not in schema.names:
            raise ValidationException(
                f"Variable reference {path[-1]} in ORDER BY clause must be part of the primary key"
            )
        directions.setdefault(str(path[0]), is_descending)
    partition_names = schema.names[: schema.partition_count]
    if len(partitions) > 1 and next(iter(directions)) not in partition_names:
        raise ValidationException(
            "Must have hash key in ORDER BY clause when more than one hash key condition "
            "specified in WHERE clause."
        )
    if schema.is_composite:
        directions = _check_composite_order(directions, schema, regions)
    backward = next((directions[name] for name in partition_names if name in directions), False)
    sort_names = schema.names[schema.partition_count :]
    return backward, next((directions[name] for name in sort_names if name in directions), backward)


def _check_composite_order(
    directions: dict[str, bool], schema: KeySchema, regions: list[_Region]
) -> dict[str, bool]:
    """Return the directions of the attributes that vary, if the index has that order."""
    varying = [
        name
        for at, name in enumerate(schema.names)
        if not all(_is_one_value(each[at]) and each[at] == regions[0][at] for each in regions)
    ]
    kept = {name: is_down for name, is_down in directions.items() if name in varying}
    is_ordered = list(kept) == varying[: len(kept)] and all(
        len({kept[each.name] for each in key if each.name in kept}) <= 1
        for key in (schema.partition_attributes, schema.sort_attributes)
    )
    if not is_ordered:
        raise ValidationException(
            f"ORDER BY must follow the index's order, {', '.join(varying)}, without a gap, and "
            "with one direction for the partition key and one for the sort key"
        )
    return kept


def _select_all(schema: KeySchema) -> _Region:
    return (_ANY,) * len(schema.names)


def _is_one_value(span: _Span) -> bool:
    return span[1] == span[0] + b"\0"


def _find_regions(condition: Condition, schema: KeySchema) -> list[_Region]:
    """Return regions, perhaps overlapping, that contain every item that meets the condition."""
    name, operands, everything = condition.name, condition.operands, _select_all(schema)
    if name == "IN":
        name, operands = "OR", tuple(Call("=", (operands[0], each)) for each in operands[1:])
    if name in ("AND", "OR"):
        parts = [_find_regions(each, schema) for each in operands if isinstance(each, Call)]
        if name == "AND":
            return _intersect(parts, schema.partition_count)
        regions = [region for part in parts for region in part]
        return [everything] if everything in regions else regions
    term = _read_term(condition, schema)
    if term is None:
        return [everything]
    at = schema.names.index(term.name)
    if at < schema.partition_count and term.operator != "=":
        return [everything]
    start, stop = term.find_bounds()
    span = start or b"", _AFTER_ALL_KEYS if stop is None else stop
    return [(*everything[:at], span, *everything[at + 1 :])]


def _intersect(parts: list[list[_Region]], partition_count: int) -> list[_Region]:
    # Parts that fix the partition come first, so that the bound never turns a query into a scan.
    parts.sort(key=lambda part: any(set(region[:partition_count]) == {_ANY} for region in part))
    regions, budget = parts[0], MAX_INTERSECTIONS
    for part in parts[1:]:
        if len(regions) * len(part) > budget:
            continue
        budget -= len(regions) * len(part)
        overlaps = (
            tuple(map(_overlap, one, other, strict=False)) for one in regions for other in part
        )
        regions = [each for each in overlaps if all(start < stop for start, stop in each)]
    return regions


def _overlap(one: _Span, other: _Span) -> _Span:
    if _ANY in (one, other):  # A partition key can sort behind `_AFTER_ALL_KEYS`.
        return other if one == _ANY else one
    return max(one[0], other[0]), min(one[1], other[1])


def _merge(regions: list[_Region], schema: KeySchema) -> list[list[KeyRange]] | None:
    """Return the disjoint ranges of each partition, all ascending, or None if a scan is needed."""
    bounds = defaultdict(list)
    for region in regions:
        if _ANY in region[: schema.partition_count]:
            return None
        keys = _cover(region, schema)
        start, stop = keys.start or b"", _AFTER_ALL_KEYS if keys.stop is None else keys.stop
        if start < stop:
            bounds[keys.partition].append((start, stop))
    partitions = []
    for partition in sorted(bounds):
        merged: list[_Span] = []
        for start, stop in sorted(bounds[partition]):
            if merged and start <= merged[-1][1]:
                merged[-1] = (merged[-1][0], max(stop, merged[-1][1]))
            else:
                merged.append((start, stop))
        partitions.append(
            [
                KeyRange(partition, start or None, None if stop == _AFTER_ALL_KEYS else stop)
                for start, stop in merged
            ]
        )
    return partitions


def _cover(region: _Region, schema: KeySchema) -> KeyRange:
    """Return a range with the region. Spans behind the first wide one are left to the filter."""
    at = schema.partition_count
    while at < len(region) - 1 and _is_one_value(region[at]):
        at += 1
    start, stop = region[at] if at < len(region) else _ANY
    equal = [value for value, _ in region[:at]]
    return KeyRange(*schema.encode_range(equal, start, None if stop == _AFTER_ALL_KEYS else stop))
