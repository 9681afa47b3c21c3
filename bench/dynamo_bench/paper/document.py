"""What an experiment showed: a JSON document for programs, a Markdown section for people.

    Found(name, title, section, how, tables, said) ──▶ NAME.json and NAME.md ──▶ docs/internals/paper.md

Cells of a table are numbers as they were measured; each column says how they are written.
"""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

import rich.table

FORMAT = 1

Value: TypeAlias = str | float | None
"""None: there is no such figure."""


class Column(NamedTuple):
    """One of a table."""

    header: str
    """With the unit, if it has one."""
    format: str = ""
    """Of numbers, as `format` takes it: `,.0f`, `.1%`."""

    def written(self, value: Value) -> str:
        """For people."""
        if value is None:
            return "–"
        return value if isinstance(value, str) else format(value, self.format).replace("%", " %")


class Table(NamedTuple):
    """Figures side by side."""

    caption: str
    columns: Sequence[Column]
    rows: Sequence[Sequence[Value]]

    def as_markdown(self) -> str:
        """With its caption above."""
        rule = ["---:" if column.format else "---" for column in self.columns]
        lines = [[column.header for column in self.columns], rule, *self.written()]
        return "\n".join([f"{self.caption}\n", *(f"| {' | '.join(line)} |" for line in lines)])

    def for_terminal(self) -> rich.table.Table:
        """The same for a terminal."""
        columns = [
            rich.table.Column(column.header, justify="right" if column.format else "left")
            for column in self.columns
        ]
        shown = rich.table.Table(*columns, title=self.caption, title_justify="left")
        for row in self.written():
            shown.add_row(*row)
        return shown

    def written(self) -> list[list[str]]:
        """The rows for people."""
        return [
            [column.written(value) for column, value in zip(self.columns, row, strict=True)]
            for row in self.rows
        ]


class Found(NamedTuple):
    """One experiment."""

    name: str
    title: str
    section: str
    """Of the paper, with its figure or table."""
    paper: str
    """What the paper found."""
    how: str
    """What was done here, in sentences."""
    tables: Sequence[Table]
    machine: Mapping[str, Any]
    """As `machine_facts` tells it."""
    measured: Mapping[str, Any] = {}
    """What lies behind the tables, by name."""

    @property
    def where(self) -> str:
        """On what machine, and when."""
        machine = self.machine
        commit = f", commit {machine['commit']}" if machine.get("commit") else ""
        return (
            f"{machine['date'][:10]}, {machine['cores']} cores ({machine['processor']}), "
            f"Python {machine['python']}{commit}; load average before it "
            f"{machine['load_average'][0]}."
        )

    def as_markdown(self) -> str:
        """A section."""
        parts = [f"## {self.title}", f"*{self.section}.* {self.paper}", self.how]
        return (
            "\n\n".join([*parts, *(table.as_markdown() for table in self.tables), self.where])
            + "\n"
        )

    def as_json(self) -> dict[str, Any]:
        """The document."""
        tables = [
            {**table._asdict(), "columns": [column._asdict() for column in table.columns]}
            for table in self.tables
        ]
        return {"format": FORMAT, "experiment": self.name, **self._asdict(), "tables": tables}

    @classmethod
    def from_json(cls, told: Mapping[str, Any]) -> "Found":
        """The reverse. Raises ValueError for a document of another format."""
        if told.get("format") != FORMAT or "experiment" not in told:
            raise ValueError("no experiment of this version")
        tables = [
            Table(table["caption"], [Column(**each) for each in table["columns"]], table["rows"])
            for table in told["tables"]
        ]
        return cls(**{name: told[name] for name in cls._fields} | {"tables": tables})

    def save(self, directory: Path) -> None:
        """Both files."""
        directory.mkdir(parents=True, exist_ok=True)
        (directory / f"{self.name}.json").write_text(json.dumps(self.as_json(), indent=1) + "\n")
        (directory / f"{self.name}.md").write_text(self.as_markdown())
