"""Hold a table's rows back until all of them have been read, in bounded memory."""

import pickle
from collections.abc import Iterator
from itertools import batched
from tempfile import TemporaryFile

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.tables import NumberedRow
from dynamo_client.transfer.progress import CONCURRENT_ROWS


def hold_rows(name: str, rows: Iterator[NumberedRow]) -> Iterator[NumberedRow]:
    """Yield nothing unless the file `name` can be read to its end. Raises InputError."""
    count = 0
    try:
        with TemporaryFile() as file:
            for batch in batched(rows, CONCURRENT_ROWS, strict=False):
                pickle.dump(batch, file)
                count += 1
            file.seek(0)
            for _ in range(count):
                yield from pickle.load(file)
    except OSError as error:
        problem = f"cannot copy its rows to a temporary file: {error.strerror}"
        remedy = "check TMPDIR, or pass --keep-totals or --skip-totals, which need no copy"
        raise InputError(name, None, f"{problem}; {remedy}") from None
