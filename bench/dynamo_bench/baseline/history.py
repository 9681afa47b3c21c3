"""Earlier runs of `dynamo-bench compare`: a file of JSON Lines to which each adds one.

{"machine": {"date": …, "commit": …, …}, "rows": [{"name": …, "ratio": …, "at_least": …, …}, …]}
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, TypeAlias

from dynamo.inputs.errors import InputError
from dynamo.inputs.json_files import read_objects
from dynamo.inputs.source import open_source
from dynamo_bench.harness.result import BadCell

Run: TypeAlias = Mapping[str, Any]


def append_run(file: Path, told: Run) -> None:
    """Add what `compare` prints for programs, without the single measurements."""
    with file.open("a", encoding="utf-8") as lines:
        lines.write(json.dumps({name: told[name] for name in ("machine", "rows")}) + "\n")


def runs_of(file: Path) -> list[Run]:
    """All of them. Raises BadCell for a line that is none, OSError."""
    try:
        with open_source(file) as source:
            numbered = list(read_objects(source))
    except InputError as error:
        raise BadCell(str(error)) from error
    for number, run in numbered:
        try:
            str(run["machine"]["date"]), run["rows"][0]["ratio"]  # what nobody can do without
        except (IndexError, KeyError, TypeError, ValueError) as error:
            raise BadCell(f"{file}:{number} is no run of `dynamo-bench compare`") from error
    return [run for _, run in numbered]
