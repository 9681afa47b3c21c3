"""Building blocks of a self-contained HTML page with light and dark themes."""

import re
from collections.abc import Iterable, Sequence
from html import escape

from dynamo_bench.tuning.reports.drawing import DARK, LIGHT, Chart, render_svg

UNWRAPPED_MAX = 30
"""A table cell with more characters may wrap."""
_STYLE = """
:root { color-scheme: light dark; LIGHT }
@media (prefers-color-scheme: dark) { :root { DARK } }
body { font: 16px/1.55 system-ui, sans-serif; color: var(--ink); background: var(--surface);
  max-width: 54rem; margin: 2.5rem auto 5rem; padding: 0 1.25rem; }
h1 { font-size: 1.7rem; line-height: 1.25; margin-bottom: .3rem; }
h2 { font-size: 1.25rem; margin: 3rem 0 .5rem; }
h3 { font-size: 1rem; margin: 2rem 0 .25rem; }
p { margin: .5rem 0; }
.muted, figcaption, caption { color: var(--muted); font-size: .875rem; }
figure { margin: 1.75rem 0; }
figcaption strong { color: var(--ink); font-size: 1rem; }
svg { display: block; width: 100%; height: auto; margin-top: .5rem; }
svg text { font-family: system-ui, sans-serif !important; }
.scroll { overflow-x: auto; margin: 1rem 0; }
table { border-collapse: collapse; font-size: .875rem; font-variant-numeric: tabular-nums; }
caption { text-align: left; padding-bottom: .4rem; }
th, td { padding: .3rem .9rem .3rem 0; border-bottom: 1px solid var(--grid); text-align: left;
  vertical-align: bottom; }
th { font-weight: 600; }
td { vertical-align: top; }
td.number, td.short { white-space: nowrap; }
.number { text-align: right; }
li { margin: .5rem 0; }
summary { cursor: pointer; }
"""


def render_page(title: str, parts: Iterable[str]) -> str:
    style = _STYLE.replace("LIGHT", LIGHT.as_css()).replace("DARK", DARK.as_css())
    head = (
        '<!doctype html>\n<html lang="en">\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"<title>{escape(title)}</title>\n<style>{style}</style>\n"
    )
    return "\n".join([f"{head}<h1>{escape(title)}</h1>", *parts, "</html>\n"])


def render_figure(name: str, title: str, caption: str, chart: Chart) -> str:
    image = render_svg(name, chart).replace(
        "<svg ", f'<svg role="img" aria-label="{escape(title)}" ', 1
    )
    html = f"<figcaption><strong>{escape(title)}</strong><br>{escape(caption)}</figcaption>"
    return f"<figure>{html}{image}</figure>"


def render_table(
    headers: Sequence[str],
    rows: Iterable[Sequence[str]],
    caption: str = "",
    text_columns: Sequence[int] = (0,),
) -> str:
    """Columns not in `text_columns` are right-aligned."""

    def line(tag: str, cells: Sequence[str]) -> str:
        kinds = (
            ' class="short"' * (len(cell) <= UNWRAPPED_MAX)
            if at in text_columns
            else ' class="number"'
            for at, cell in enumerate(cells)
        )
        inner = (f"<{tag}{k}>{escape(c)}</{tag}>" for k, c in zip(kinds, cells, strict=True))
        return f"<tr>{''.join(inner)}</tr>"

    html = f"<caption>{escape(caption)}</caption>" if caption else ""
    body = "\n".join([line("th", headers), *(line("td", row) for row in rows)])
    return f'<div class="scroll"><table>{html}{body}</table></div>'


def render_paragraph(text: str, *, muted: bool = False) -> str:
    """Escape the text and turn backticks into <code>."""
    html = re.sub(r"`(.+?)`", r"<code>\1</code>", escape(text))
    return f"<p{' class=muted' if muted else ''}>{html}</p>"


def render_code(text: str) -> str:
    return f'<pre class="scroll">{escape(text)}</pre>'


def render_heading(text: str, level: int = 2) -> str:
    return f"<h{level}>{escape(text)}</h{level}>"


def render_list(texts: Iterable[tuple[str, str]]) -> str:
    """Each item is a bold lead and its text."""
    lines = (f"<li><strong>{escape(head)}</strong> {escape(text)}</li>" for head, text in texts)
    return f"<ul>{''.join(lines)}</ul>"
