"""The JSON Lines file to which `dynamo-bench compare --history` appends.

{"machine": {"date": …, "commit": …, …}, "rows": [{"name": …, "ratio": …, "at_least": …, …}, …]}
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, TypeAlias

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.json_files import parse_json
from dynamo.toolkit.inputs.text import read_text
from dynamo_bench.harness.result import BadResultFile

Run: TypeAlias = Mapping[str, Any]


def append_run(file: Path, run: Run) -> None:
    """Append the machine facts and ratios, without the individual measurements."""
    with file.open("a", encoding="utf-8") as lines:
        lines.write(json.dumps({name: run[name] for name in ("machine", "rows")}) + "\n")


def read_runs(file: Path) -> list[Run]:
    """Read all runs. Raises BadResultFile or OSError."""
    try:
        lines = read_text(file).split("\n")
    except InputError as error:
        raise BadResultFile(str(error)) from error
    runs: list[Run] = []
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            run = parse_json(line)
            str(run["machine"]["date"]), run["rows"][0]["ratio"]  # required fields
        except (IndexError, KeyError, TypeError, ValueError) as error:
            raise BadResultFile(
                f"{file}:{number} is not a `compare` result; remove the line"
            ) from error
        runs.append(run)
    return runs
