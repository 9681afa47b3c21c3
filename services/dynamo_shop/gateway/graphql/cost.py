"""Reject a query that is too deep or too large before it runs.

A field costs 1, and the fields below a list count LIST_FACTOR times. Each fragment is measured
once, so nested spreads cannot make the check itself expensive.
"""

from typing import Any, NamedTuple

from graphql import (
    FieldNode,
    FragmentSpreadNode,
    GraphQLError,
    OperationDefinitionNode,
    SelectionSetNode,
    ValidationRule,
    get_named_type,
    get_nullable_type,
    is_list_type,
)

DEPTH_MAX, COST_MAX, LIST_FACTOR = 8, 5000, 20


class _Size(NamedTuple):
    depth: int = 0
    cost: int = 0


class CostRule(ValidationRule):
    def enter_operation_definition(self, node: OperationDefinitionNode, *_: object) -> None:
        self._fragments: dict[str, _Size] = {}
        depth, cost = self._measure(node.selection_set, self.context.schema.query_type)
        for name, size, limit in (("depth", depth, DEPTH_MAX), ("cost", cost, COST_MAX)):
            if size > limit:
                message = f"the query's {name} exceeds {limit}; select fewer nested fields"
                self.report_error(GraphQLError(message, extensions={"reason": "TOO_COMPLEX"}))

    def _measure(self, selections: SelectionSetNode | None, parent: Any) -> _Size:
        nodes = selections.selections if selections else ()
        sizes = [self._measure_selection(node, parent) for node in nodes]
        return _Size(
            max((size.depth for size in sizes), default=0), sum(size.cost for size in sizes)
        )

    def _measure_selection(self, node: Any, parent: Any) -> _Size:
        if isinstance(node, FragmentSpreadNode):
            return self._measure_fragment(node.name.value)
        if not isinstance(node, FieldNode):
            return self._measure(node.selection_set, parent)
        field = getattr(parent, "fields", {}).get(node.name.value)
        if field is None or parent.name.startswith("__"):
            # Introspection, whose depth graphql-core limits, or a field that another rule rejects.
            return _Size(0, 1 + self._measure(node.selection_set, None).cost)
        below = self._measure(node.selection_set, get_named_type(field.type))
        factor = LIST_FACTOR if is_list_type(get_nullable_type(field.type)) else 1
        return _Size(below.depth + 1, 1 + factor * below.cost)

    def _measure_fragment(self, name: str) -> _Size:
        fragment = self.context.get_fragment(name)
        if name not in self._fragments and fragment is not None:
            self._fragments[name] = _Size()  # another rule rejects cycles
            kind = self.context.schema.get_type(fragment.type_condition.name.value)
            self._fragments[name] = self._measure(fragment.selection_set, kind)
        return self._fragments.get(name, _Size())
