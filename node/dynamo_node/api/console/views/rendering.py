"""The templates and static files. All text is escaped, and control characters are made visible."""

from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup, escape

from dynamo.model.keys import parse_item_key
from dynamo.model.stale_reads import format_age, format_share
from dynamo.operations.load.summary import rank_items
from dynamo.toolkit.health.backlogs import format_time_left, group_lags, predict_full_s
from dynamo.toolkit.health.copies import report_copies
from dynamo.toolkit.health.diagnosis import diagnose
from dynamo.toolkit.health.jobs import find_job
from dynamo.toolkit.health.loss_summary import format_names, summarize_losses
from dynamo.toolkit.health.losses import predict_losses
from dynamo.toolkit.health.regions import format_lag, report_regions
from dynamo.toolkit.terminal import escape_controls
from dynamo.transactions.table_model import format_reported_keys
from dynamo.util.quantities import format_bytes, format_count, format_elapsed
from dynamo_node.api.console.views import charts, numbers, records, replicas, ring, values

PAGES = {
    "overview": "Overview",
    "ring": "Ring",
    "regions": "Regions",
    "replication": "Replication",
    "failures": "Failures",
    "storage": "Storage",
    "tables": "Tables",
    "load": "Load",
    "keys": "Keys",
    "quorums": "Quorums",
}
_ROOT = Path(__file__).parent.parent
_TYPES = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}


class StaticFile(NamedTuple):
    """A stylesheet, script or image."""

    type: str
    content: bytes


STATIC_FILES = {
    path.name: StaticFile(f"{_TYPES[path.suffix]}; charset=utf-8", path.read_bytes())
    for path in (_ROOT / "static").iterdir()
    if path.suffix in _TYPES
}


def render_page(name: str, context: dict[str, Any]) -> str:
    """Render the template `name`, with a diagnosis if the context has the cluster's reports."""
    diagnosis = diagnose(context["cluster"]) if "cluster" in context else None
    template = _ENVIRONMENT.get_template(f"{name}.html")
    return template.render(context, page_name=name, diagnosis=diagnosis)


def _locate_page(name: str, **query: object) -> str:
    path = "/console" if name == "overview" else f"/console/{name}"
    for field in ("key", "sort_key"):
        if isinstance(key := query.get(field), bytes):
            query[field] = values.quote_key(key)
    arguments = urlencode({key: value for key, value in query.items() if value})
    return f"{path}?{arguments}" if arguments else path


def _locate_static(name: str) -> str:
    return f"/console/static/{name}?v={sha256(STATIC_FILES[name].content).hexdigest()[:12]}"


def _mark_code(text: str) -> Markup:
    """Show the parts between backticks as code."""
    parts = escape_controls(text).split("`")
    code = Markup("<code>{}</code>")
    return Markup().join(code.format(x) if at % 2 else escape(x) for at, x in enumerate(parts))


def _finalize(value: object) -> object:
    is_text = isinstance(value, str) and not isinstance(value, Markup)
    return escape_controls(str(value)) if is_text else value


_ENVIRONMENT = Environment(
    loader=FileSystemLoader(_ROOT / "templates"),
    autoescape=True,
    auto_reload=False,
    finalize=_finalize,
    undefined=StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
)
_ENVIRONMENT.globals.update(
    PAGES=PAGES,
    url=_locate_page,
    static=_locate_static,
    charts=charts,
    records=records,
    rank_items=rank_items,
    format_reported_keys=format_reported_keys,
    predict_losses=predict_losses,
    summarize_losses=summarize_losses,
    find_job=find_job,
    group_lags=group_lags,
    predict_full_s=predict_full_s,
    report_copies=report_copies,
    report_regions=report_regions,
    count_coverage=ring.count_coverage,
    count_first=ring.count_first,
    draw_ring=ring.draw_ring,
    compare_replicas=replicas.compare_replicas,
    preview_item=values.preview_item,
)
_ENVIRONMENT.filters.update(
    bytes=format_bytes,
    elapsed=format_elapsed,
    time_left=format_time_left,
    names=format_names,
    lag=format_lag,
    age=format_age,
    share=format_share,
    counted=format_count,
    number=numbers.format_number,
    ms=numbers.format_ms,
    percent=numbers.format_percent,
    utc=numbers.format_utc,
    key=values.format_key,
    encode=str.encode,
    value=values.decode_value,
    parts=parse_item_key,
    code=_mark_code,
)
