"""Read XLSX workbooks with openpyxl, an optional dependency."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from dynamo.inputs.errors import InputError
from dynamo.inputs.source import Source


def read_sheets(source: Source) -> dict[str, Iterator[list[Any]]]:
    """Return the rows of each sheet by its title. Empty cells are "". Raises InputError."""
    try:
        import openpyxl
    except ModuleNotFoundError:
        problem = "reading XLSX needs openpyxl; pip install 'dynamo-kv[xlsx]'"
        raise InputError(source.name, None, problem) from None
    with _translate_errors(source):
        workbook = openpyxl.load_workbook(source.stream, read_only=True, data_only=True)
    return {sheet.title: _read_rows(source, sheet) for sheet in workbook.worksheets}


def _read_rows(source: Source, sheet: Any) -> Iterator[list[Any]]:
    with _translate_errors(source):
        sheet.reset_dimensions()  # some writers declare too small a size, which would drop rows
        for row in sheet.iter_rows(values_only=True):
            yield ["" if cell is None else cell for cell in row]


@contextmanager
def _translate_errors(source: Source) -> Iterator[None]:
    try:
        yield
    except (LookupError, OSError, SyntaxError, TypeError, ValueError) as error:
        raise InputError(
            source.name, None, f"not a valid XLSX workbook: {error}; save it again, or as CSV"
        ) from error
