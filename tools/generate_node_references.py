"""Generate the configuration and metrics references: `python tools/generate_node_references.py`."""

import ast
import inspect
from collections.abc import Iterable, Sequence
from dataclasses import MISSING, fields, is_dataclass
from itertools import pairwise
from pathlib import Path
from typing import get_args

from dynamo.config import (
    ClusterConfig,
    ConsoleConfig,
    NodeConfig,
    SecurityConfig,
    Shaping,
    TableConfig,
    TlsConfig,
)
from dynamo.limits import MIB, PRESETS, Limits, NodeLimits, Timing
from dynamo_node.observability.catalog import CATALOG

REFERENCE = Path(__file__).resolve().parents[1] / "docs/reference"
COMMAND = "python tools/generate_node_references.py"
MARKER = f"<!-- The rest of this page is generated: {COMMAND} -->\n"
SECTIONS = {
    "cluster": ClusterConfig,
    "nodes.NAME": NodeConfig,
    "nodes.NAME.limits": NodeLimits,
    "nodes.NAME.shaping": Shaping,
    "tables.NAME": TableConfig,
    "security": SecurityConfig,
    "security.tls": TlsConfig,
    "security.console": ConsoleConfig,
    "limits": Limits,
    "timing": Timing,
}


def _format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in (header, ["---"] * len(header), *rows))


def _read_field_docstrings(settings: type) -> dict[str, str]:
    (definition,) = ast.parse(inspect.getsource(settings)).body
    assert isinstance(definition, ast.ClassDef)
    return {
        ast.unparse(field.target): " ".join(ast.literal_eval(following.value).split())
        for field, following in pairwise(definition.body)
        if isinstance(field, ast.AnnAssign) and isinstance(following, ast.Expr)
    }


def _format_default(value: object) -> str:
    if value in (MISSING, None, ""):
        return "-"
    if isinstance(value, int) and value and value % MIB == 0:
        return f"`{value}` ({value // MIB} MiB)"
    return f"`{str(value).lower()}`"


def _is_section(annotation: object) -> bool:
    return any(map(is_dataclass, get_args(annotation) or (annotation,)))


def _render_configuration() -> str:
    text = ""
    for path, settings in SECTIONS.items():
        docstrings = _read_field_docstrings(settings)
        not_settings = ("nodes", "tables") if settings is ClusterConfig else ("name", "former_ttls")
        rows = [
            (f"`{field.name}`", _format_default(field.default), docstrings[field.name])
            for field in fields(settings)
            if field.name not in not_settings
            and (field.name in docstrings or not _is_section(field.type))
        ]
        text += f"\n## `{path}`\n\n{inspect.getdoc(settings)}\n"
        if rows:
            text += "\n" + _format_table(("Setting", "Default", "Meaning"), rows)
    differences = []
    for field in fields(Timing):
        values = [str(getattr(preset, field.name)) for preset in PRESETS.values()]
        if len(set(values)) > 1:
            differences.append((f"`{field.name}`", *values))
    return f"{text}\n### Presets\n\n{_format_table(('Setting', *PRESETS), differences)}"


def _render_metrics() -> str:
    text = ""
    for heading, specs in CATALOG.items():
        rows = [
            (f"`{spec.full_name}`", spec.type, ", ".join(spec.labels), spec.help) for spec in specs
        ]
        text += f"\n## {heading}\n\n{_format_table(('Name', 'Type', 'Labels', 'Meaning'), rows)}"
    return text


RENDERERS = {"configuration.md": _render_configuration, "metrics.md": _render_metrics}


def _render_page(name: str) -> str:
    introduction = (REFERENCE / name).read_text(encoding="utf-8").partition(MARKER)[0]
    return introduction + MARKER + RENDERERS[name]()


def generate() -> dict[Path, str]:
    """Return the content of each generated file."""
    return {REFERENCE / name: _render_page(name) for name in RENDERERS}


if __name__ == "__main__":
    for path, content in generate().items():
        path.write_text(content, "utf-8")
