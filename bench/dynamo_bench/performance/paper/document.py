"""Experiment results, saved as JSON and Markdown.

Tables store raw numbers; each column has its own format.
"""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import mode
from typing import Any, NamedTuple, TypeAlias

import rich.table

from dynamo_bench.harness.machine import describe_machine

FORMAT = 1

Value: TypeAlias = str | float | None
"""None means not measured."""


class Column(NamedTuple):
    header: str
    format: str = ""
    """A format spec such as `,.0f`; empty for text columns."""

    def format_value(self, value: Value) -> str:
        if value is None:
            return "–"
        return value if isinstance(value, str) else format(value, self.format).replace("%", " %")


class Table(NamedTuple):
    caption: str
    columns: Sequence[Column]
    rows: Sequence[Sequence[Value]]

    def as_markdown(self) -> str:
        rule = ["---:" if column.format else "---" for column in self.columns]
        lines = [[column.header for column in self.columns], rule, *self.format_rows()]
        return "\n".join([f"{self.caption}\n", *(f"| {' | '.join(line)} |" for line in lines)])

    def for_terminal(self) -> rich.table.Table:
        columns = [
            rich.table.Column(column.header, justify="right" if column.format else "left")
            for column in self.columns
        ]
        table = rich.table.Table(*columns, title=self.caption, title_justify="left")
        for row in self.format_rows():
            table.add_row(*row)
        return table

    def format_rows(self) -> list[list[str]]:
        return [
            [column.format_value(value) for column, value in zip(self.columns, row, strict=True)]
            for row in self.rows
        ]


class Section(NamedTuple):
    """A part of a Markdown page."""

    text: str
    provenance: str
    """The machine and commit; empty if they are unknown."""


def join_sections(head: str, sections: Sequence[Section]) -> str:
    """Return a page that states the usual provenance once, and any other below its section."""
    usual = mode(each.provenance for each in sections) if sections else ""
    parts = [head, usual]
    for text, provenance in sections:
        parts += [text] if provenance == usual else [text, provenance]
    return "\n\n".join(part.strip() for part in parts if part) + "\n"


class Experiment(NamedTuple):
    name: str
    title: str
    section: str
    """The paper's section, figure or table."""
    paper: str
    """What the paper found."""
    how: str
    """The method used here."""
    tables: Sequence[Table]
    machine: Mapping[str, Any]
    measured: Mapping[str, Any] = {}
    """The raw measurements behind the tables."""

    @property
    def provenance(self) -> str:
        return describe_machine(self.machine)

    def as_section(self) -> Section:
        parts = [f"## {self.title}", f"*{self.section}.* {self.paper}", self.how]
        tables = map(Table.as_markdown, self.tables)
        return Section("\n\n".join([*parts, *tables]), self.provenance)

    def as_markdown(self) -> str:
        return "\n\n".join(self.as_section()) + "\n"

    def as_json(self) -> dict[str, Any]:
        tables = [
            {**table._asdict(), "columns": [column._asdict() for column in table.columns]}
            for table in self.tables
        ]
        return {"format": FORMAT, "experiment": self.name, **self._asdict(), "tables": tables}

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> Experiment:
        """Raises ValueError for an unsupported format version."""
        if document.get("format") != FORMAT or "experiment" not in document:
            raise ValueError(f"expected an experiment in format {FORMAT}; run it again")
        tables = [
            Table(table["caption"], [Column(**each) for each in table["columns"]], table["rows"])
            for table in document["tables"]
        ]
        return cls(**{name: document[name] for name in cls._fields})._replace(tables=tables)

    def save(self, directory: Path) -> None:
        """Write NAME.json and NAME.md."""
        directory.mkdir(parents=True, exist_ok=True)
        (directory / f"{self.name}.json").write_text(json.dumps(self.as_json(), indent=1) + "\n")
        (directory / f"{self.name}.md").write_text(self.as_markdown())
