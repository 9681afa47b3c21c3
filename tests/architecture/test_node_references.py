"""Generate the configuration and metrics references, and check that the pages are current.

To update them: python tests/architecture/test_node_references.py
"""

import ast
import inspect
from collections.abc import Iterable, Sequence
from dataclasses import MISSING, fields, is_dataclass
from itertools import pairwise
from pathlib import Path

import pytest

from dynamo.config import ClusterConfig, NodeConfig, Shaping, TableConfig
from dynamo.limits import MIB, PRESETS, Limits, NodeLimits, Timing
from dynamo_node.observability.catalog import CATALOG

REFERENCE = Path(__file__).resolve().parents[2] / "docs/reference"
COMMAND = "python tests/architecture/test_node_references.py"
MARKER = f"<!-- The rest of this page is generated: {COMMAND} -->\n"
SECTIONS = {
    "cluster": ClusterConfig,
    "nodes.NAME": NodeConfig,
    "nodes.NAME.limits": NodeLimits,
    "nodes.NAME.shaping": Shaping,
    "tables.NAME": TableConfig,
    "limits": Limits,
    "timing": Timing,
}


def format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in (header, ["---"] * len(header), *rows))


def read_field_docstrings(settings: type) -> dict[str, str]:
    (definition,) = ast.parse(inspect.getsource(settings)).body
    return {
        field.target.id: " ".join(following.value.value.split())
        for field, following in pairwise(definition.body)
        if isinstance(field, ast.AnnAssign) and isinstance(following, ast.Expr)
    }


def format_default(value: object) -> str:
    if value in (MISSING, None, ""):
        return "-"
    if isinstance(value, int) and value and value % MIB == 0:
        return f"`{value}` ({value // MIB} MiB)"
    return f"`{str(value).lower()}`"


def render_configuration() -> str:
    text = ""
    for path, settings in SECTIONS.items():
        docstrings = read_field_docstrings(settings)
        not_settings = ("nodes", "tables") if settings is ClusterConfig else ("name",)
        rows = [
            (f"`{field.name}`", format_default(field.default), docstrings[field.name])
            for field in fields(settings)
            if field.name not in not_settings and not is_dataclass(field.type)
        ]
        text += f"\n## `{path}`\n\n{inspect.getdoc(settings)}\n\n"
        text += format_table(("Setting", "Default", "Meaning"), rows)
    differences = []
    for field in fields(Timing):
        values = [str(getattr(preset, field.name)) for preset in PRESETS.values()]
        if len(set(values)) > 1:
            differences.append((f"`{field.name}`", *values))
    return f"{text}\n### Presets\n\n{format_table(('Setting', *PRESETS), differences)}"


def render_metrics() -> str:
    text = ""
    for heading, specs in CATALOG.items():
        rows = [
            (f"`{spec.full_name}`", spec.type, ", ".join(spec.labels), spec.help) for spec in specs
        ]
        text += f"\n## {heading}\n\n{format_table(('Name', 'Type', 'Labels', 'Meaning'), rows)}"
    renamed = [
        (f"`{spec.as_deprecated().full_name}`", f"`{spec.full_name}`")
        for specs in CATALOG.values()
        for spec in specs
        if spec.old_name
    ]
    text += "\n## Deprecated names\n\nThese are still exported, with the same values.\n\n"
    return text + format_table(("Deprecated", "Use"), renamed)


RENDERERS = {"configuration.md": render_configuration, "metrics.md": render_metrics}


def render_page(name: str) -> str:
    introduction = (REFERENCE / name).read_text(encoding="utf-8").partition(MARKER)[0]
    return introduction + MARKER + RENDERERS[name]()


@pytest.mark.parametrize("name", RENDERERS)
def test_reference_page_is_current(name: str) -> None:
    assert (REFERENCE / name).read_text(encoding="utf-8") == render_page(name), f"run: {COMMAND}"


if __name__ == "__main__":
    for page in RENDERERS:
        (REFERENCE / page).write_text(render_page(page), encoding="utf-8")
