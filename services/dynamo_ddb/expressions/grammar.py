"""The grammar of conditions, which expressions and PartiQL share.

    condition = conjunction {OR conjunction}
    conjunction = predicate {AND predicate}
    predicate = NOT predicate | operand [comparator operand | BETWEEN operand AND operand | IN list]

An operand may be a parenthesized condition, so the parser needs no backtracking. Every recursion
passes `descend`, which bounds the stack here and in all code that walks the tree.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import NamedTuple

from dynamo_ddb.errors import ValidationException
from dynamo_ddb.expressions.tree import (
    COMPARATORS,
    CONDITION_FUNCTIONS,
    Call,
    Condition,
    Node,
    is_condition,
    join_conditions,
)

MAX_NESTING = 160
"""boto3 parenthesizes every AND and OR, and DynamoDB's 300 operators allow 150 of those."""
END = "<EOF>"


class Token(NamedTuple):
    """`kind` is the name of the pattern's group, and `keyword` is the text in upper case."""

    kind: str | None
    text: str
    keyword: str
    start: int
    end: int


class Grammar(ABC):
    """A recursive descent parser. A subclass supplies the tokens, operands and syntax errors."""

    def __init__(self, text: str, pattern: re.Pattern[str]) -> None:
        self.text = text
        self.tokens = [
            Token(match.lastgroup, match[0], match[0].upper(), *match.span())
            for match in pattern.finditer(text)
            if match.lastgroup != "space"
        ]
        self.tokens.append(Token(END, END, END, len(text), len(text)))
        self.position = 0
        self.token = self.tokens[0]
        self.depth = 0

    @abstractmethod
    def syntax_error(self) -> ValidationException:
        """Return the error for an unexpected current token."""

    @abstractmethod
    def parse_operand(self) -> Node: ...

    def advance(self) -> Token:
        """Consume and return the current token."""
        token = self.token
        if token.kind == END:
            raise self.syntax_error()
        self.position += 1
        self.token = self.tokens[self.position]
        return token

    def accept(self, keyword: str) -> bool:
        """Consume the current token if it is this keyword or symbol."""
        if self.token.keyword != keyword:
            return False
        self.advance()
        return True

    def expect(self, keyword: str) -> None:
        if not self.accept(keyword):
            raise self.syntax_error()

    def expect_end(self) -> None:
        if self.token.kind != END:
            raise self.syntax_error()

    def is_at_call(self) -> bool:
        return self.token.kind == "word" and self.tokens[self.position + 1].text == "("

    def descend(self) -> None:
        """Count one level of nesting. The caller decrements `depth` when it leaves the level."""
        self.depth += 1
        if self.depth > MAX_NESTING:
            raise ValidationException(
                f"The expression has too many nesting levels; the maximum is {MAX_NESTING}"
            )

    def parse_list[T](self, parse: Callable[[], T]) -> list[T]:
        """Parse one or more elements, separated by commas."""
        self.descend()
        elements = [parse()]
        while self.accept(","):
            elements.append(parse())
        self.depth -= 1
        return elements

    def parse_condition(self) -> Condition:
        return self._require_condition(self.parse_disjunction())

    def parse_disjunction(self) -> Node:
        """Parse a condition, or a lone operand."""
        self.descend()
        node = self._parse_predicate()
        if self.token.keyword in ("AND", "OR"):
            groups = [[self._require_condition(node)]]
            while self.token.keyword in ("AND", "OR"):
                if self.advance().keyword == "OR":
                    groups.append([])
                groups[-1].append(self._require_condition(self._parse_predicate()))
            node = join_conditions("OR", [join_conditions("AND", group) for group in groups])
        self.depth -= 1
        return node

    def parse_comparison(self, left: Node) -> Node:
        """Parse what follows the first operand of a predicate, if anything does."""
        if self.token.text in COMPARATORS:
            return self.build_call(self.advance().text, left, self.parse_operand())
        if self.accept("BETWEEN"):
            lower = self.parse_operand()
            self.expect("AND")
            return self.build_call("BETWEEN", left, lower, self.parse_operand())
        if self.accept("IN"):
            closer = self.open_in_list()
            choices = self.parse_list(self.parse_operand)
            self.expect(closer)
            return self.build_call("IN", left, *choices)
        return left

    def open_in_list(self) -> str:
        """Consume the bracket that follows IN, and return its counterpart."""
        self.expect("(")
        return ")"

    def build_call(self, name: str, *operands: Node) -> Call:
        """Return a call whose operands must be values rather than conditions."""
        for operand in operands:
            if isinstance(operand, Call) and operand.name in CONDITION_FUNCTIONS:
                raise _misused_function(operand.name)
            if is_condition(operand):
                raise self.syntax_error()
        return Call(name, operands)

    def _parse_predicate(self) -> Node:
        if not self.accept("NOT"):
            return self.parse_comparison(self.parse_operand())
        self.descend()
        negated = self._require_condition(self._parse_predicate())
        self.depth -= 1
        return Call("NOT", (negated,))

    def _require_condition(self, node: Node) -> Condition:
        if not isinstance(node, Call):
            raise self.syntax_error()
        if not is_condition(node):
            raise _misused_function(node.name)
        return node


def _misused_function(name: str) -> ValidationException:
    return ValidationException(
        f"The function is not allowed to be used this way in an expression; function: {name}"
    )
