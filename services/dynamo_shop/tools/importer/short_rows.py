"""Complete the short rows of a WooCommerce export.

WooCommerce exports in pages and writes the header last, so a row lacks the attribute, download and
meta columns that later pages added. A row that ends before those columns is still an error.
"""

import csv
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from dynamo.toolkit.inputs.sizes import TextMeter
from dynamo.toolkit.inputs.source import ROW_CHARS_MAX, Source

_ADDED_COLUMN = re.compile(r"(Attribute|Download) \d+ |Meta: ")


@dataclass(frozen=True)
class PaddedSource(Source):
    def lines(self) -> Iterator[str]:
        lines, taken = super().lines(), list[str]()

        def take() -> Iterator[str]:
            row = TextMeter()
            for line in lines:
                row = row if taken else TextMeter()
                row.add(line)
                taken.append(line)
                if row.chars > ROW_CHARS_MAX or row.is_dense:
                    return
                yield line

        with suppress(csv.Error):  # the table's reader reports it, with its line
            rows = csv.reader(take(), strict=True)
            header = next(rows, [])
            added = [at for at, title in enumerate(header) if _ADDED_COLUMN.match(title)]
            for cells in rows if added else ():
                if added[0] <= len(cells) < len(header):
                    taken[-1] = taken[-1].rstrip("\r\n") + "," * (len(header) - len(cells)) + "\n"
                yield from taken
                taken.clear()
        yield from taken
        yield from lines
