"""Parse the text of expressions. The trees keep their placeholders, so they are cached by text."""

import re
from functools import lru_cache

from dynamo_ddb.errors import ValidationException
from dynamo_ddb.expressions.grammar import Grammar
from dynamo_ddb.expressions.paths import check_path_depth
from dynamo_ddb.expressions.reserved_words import RESERVED_WORDS
from dynamo_ddb.expressions.tree import (
    COMPARATORS,
    CONDITION_FUNCTIONS,
    Action,
    Attribute,
    Call,
    Condition,
    Node,
    Path,
    Placeholder,
)

MAX_EXPRESSION_BYTES = 4096
MAX_OPERATORS = 300
MAX_LIST_INDEX = 2**31 - 1
CACHED_TEXTS = 256

_TOKEN = re.compile(
    r"(?P<space>[ \t\r\n]+)|(?P<word>[A-Za-z]\w*)|(?P<name>#\w+)|(?P<value>:\w+)"
    r"|(?P<index>0|[1-9]\d*)|<>|<=|>=|.",
    re.ASCII | re.DOTALL,
)
_KEYWORDS = frozenset({"AND", "OR", "NOT", "BETWEEN", "IN", "SET", "ADD", "DELETE"})
_OPERATORS = COMPARATORS | {"AND", "OR", "NOT", "IN"}  # BETWEEN is counted by its AND.
_FUNCTIONS = {
    "a condition": CONDITION_FUNCTIONS | {"size"},
    "an update": frozenset({"if_not_exists", "list_append"}),
}


@lru_cache(CACHED_TEXTS)
def parse_condition(text: str) -> Condition:
    """Parse a condition, filter or key condition expression."""
    parser = _Parser(text, "a condition")
    condition = parser.parse_condition()
    parser.operators += sum(token.keyword in _OPERATORS for token in parser.tokens)
    parser.finish()
    return condition


@lru_cache(CACHED_TEXTS)
def parse_update(text: str) -> tuple[Action, ...]:
    """Parse an update expression."""
    parser = _Parser(text, "an update")
    actions = parser.parse_sections()
    parser.finish()
    return tuple(actions)


@lru_cache(CACHED_TEXTS)
def parse_projection(text: str) -> tuple[Path, ...]:
    """Parse a projection expression."""
    parser = _Parser(text, "a projection")
    paths = parser.parse_list(parser.parse_path)
    parser.finish()
    return tuple(paths)


class _Parser(Grammar):
    def __init__(self, text: str, kind: str) -> None:
        if not text:
            raise ValidationException("The expression can not be empty;")
        if (size := len(text.encode(errors="replace"))) > MAX_EXPRESSION_BYTES:
            raise ValidationException(
                f"Expression size has exceeded the maximum allowed size; expression size: {size}"
            )
        super().__init__(text, _TOKEN)
        self.kind = kind
        self.operators = 0
        self.problems: list[str] = []  # Reported only if the syntax is right.
        self.parenthesized: Node | None = None

    def syntax_error(self) -> ValidationException:
        around = self.tokens[max(self.position - 1, 0) : self.position + 2]
        near = self.text[around[0].start : around[-1].end]
        return ValidationException(f'Syntax error; token: "{self.token.text}", near: "{near}"')

    def finish(self) -> None:
        self.expect_end()
        if self.problems:
            raise ValidationException(self.problems[0])
        if self.operators > MAX_OPERATORS:
            raise ValidationException(
                f"The expression contains too many operators; operator count: {self.operators}"
            )

    def parse_sections(self) -> list[Action]:
        actions: list[Action] = []
        seen: set[str] = set()
        while self.token.keyword in ("SET", "REMOVE", "ADD", "DELETE"):
            verb = self.advance().keyword
            if verb in seen:
                self.problems.append(
                    f'The "{verb}" section can only be used once in an update expression;'
                )
            seen.add(verb)
            actions.append(self._parse_action(verb))
            while self.accept(","):
                actions.append(self._parse_action(verb))
        if not actions:
            raise self.syntax_error()
        return actions

    def parse_operand(self) -> Node:
        if self.token.kind == "value":
            return Placeholder(self.advance().text)
        if self.accept("("):
            node = self._parse_sum() if self.kind == "an update" else self.parse_disjunction()
            self.expect(")")
            if node is self.parenthesized:
                self.problems.append("The expression has redundant parentheses;")
            self.parenthesized = node
            return node
        if self.is_at_call() and self.token.keyword not in _KEYWORDS:
            return self._parse_function()
        return Attribute(self.parse_path())

    def parse_path(self) -> Path:
        path: list[str | int] = [self._parse_name()]
        while self.token.text in (".", "["):
            path.append(self._parse_name() if self.advance().text == "." else self._parse_index())
        return check_path_depth(tuple(path))

    def _parse_name(self) -> str:
        if self.token.kind not in ("word", "name") or self.token.keyword in _KEYWORDS:
            raise self.syntax_error()
        if self.token.keyword in RESERVED_WORDS:
            self.problems.append(
                f"Attribute name is a reserved keyword; reserved keyword: {self.token.text}"
            )
        return self.advance().text

    def _parse_index(self) -> int:
        if self.token.kind != "index":
            raise self.syntax_error()
        index = int(self.advance().text)
        if index > MAX_LIST_INDEX:
            self.problems.append(f"List index is not within the allowable range; index: [{index}]")
        self.expect("]")
        return index

    def _parse_function(self) -> Call:
        name = self.advance().text
        if not any(name in names for names in _FUNCTIONS.values()):
            raise ValidationException(f"Invalid function name; function: {name}")
        if name not in _FUNCTIONS[self.kind]:
            raise ValidationException(
                f"The function is not allowed in {self.kind} expression; function: {name}"
            )
        self.operators += 1
        self.expect("(")
        operands = self.parse_list(self.parse_operand)
        self.expect(")")
        return self.build_call(name, *operands)

    def _parse_action(self, verb: str) -> Action:
        path = self.parse_path()
        if verb == "REMOVE":
            return Action(path, None)
        if verb == "SET":
            self.expect("=")
            return Action(path, self._parse_sum())
        if self.token.kind != "value":
            raise self.syntax_error()
        return Action(path, Call(verb, (Attribute(path), self.parse_operand())))

    def _parse_sum(self) -> Node:
        self.descend()
        node = self.parse_operand()
        if self.token.text in ("+", "-"):
            self.operators += 1
            node = self.build_call(self.advance().text, node, self.parse_operand())
        self.depth -= 1
        return node
