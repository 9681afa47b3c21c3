"""Open a product file and choose its reader."""

import sqlite3
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.source import open_source
from dynamo.toolkit.inputs.tables import MissingColumns, NumberedRow, read_table
from dynamo.toolkit.inputs.totals import screen_totals
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.tools.importer import columns, invoices, merchant, xml_feeds
from dynamo_shop.tools.importer.contents import FileContents
from dynamo_shop.tools.importer.limits import check_size, limit_rows
from dynamo_shop.tools.importer.options import ReadOptions
from dynamo_shop.tools.importer.short_rows import PaddedSource
from dynamo_shop.tools.importer.spools import Spool


def read_product_file(
    file: Path, currency: str | None, encoding: str | None, options: ReadOptions | None = None
) -> FileContents:
    """Read the whole file without touching the shop. Raises InvalidArgument or OSError."""
    options = options or ReadOptions()
    notes: list[str] = []
    try:
        with open_source(file, encoding or "utf-8") as source:
            if xml_feeds.is_xml(source):
                table = xml_feeds.read_feed(source)
            else:
                padded = PaddedSource(source.name, source.format, source.stream, source.encoding)
                padded = replace(padded, marks_bad_records=options.skips_invalid)
                table = read_table(padded, *invoices.HEADERS, *columns.HEADERS)
                if options.totals != "keep":
                    on_skip = notes.append if options.totals == "skip" else None
                    table = replace(table, rows=screen_totals(table, on_skip))
            problems, rows = Spool[str](), options.progress.track("rows read", table.rows)
            table = replace(table, rows=_skip_malformed(rows, problems))
            if any(map(table.has, invoices.HEADERS)):
                contents = invoices.derive_products(table, currency, options)
                contents.has_exact_ids = True
            else:
                contents = merchant.read_products(limit_rows(table), currency, options)
            for problem in problems:
                contents.problems.append(problem)
            contents.notes += notes
            return contents
    except MissingColumns as error:
        found = error.problem.partition(", but ")[2]
        message = f"{file}: expected a header with the columns name and price, or sku, but {found}"
        raise InvalidArgument("FILE", message) from error
    except InputError as error:
        raise InvalidArgument("FILE", str(error)) from error
    except sqlite3.OperationalError as error:
        problem = f"cannot keep {file} in temporary files: {error}"
        raise InvalidArgument("FILE", f"{problem}; set TMPDIR to a disk with more room") from error


def _skip_malformed(rows: Iterable[NumberedRow], problems: Spool[str]) -> Iterator[NumberedRow]:
    for line, cells in rows:
        if error := getattr(cells, "error", None):
            check_size(error.file, line, len(problems), 0)
            problems.append(f"line {line}: {error.problem}")
        else:
            yield line, cells
