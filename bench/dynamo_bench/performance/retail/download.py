"""Downloads the Online Retail spreadsheet, converts it to CSV and verifies its digest."""

import shutil
import urllib.request
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.error import URLError

from dynamo_bench.harness.retail.dataset import (
    BadRetailFile,
    read_rows,
    rows_digest,
    write_rows,
)

PUBLIC_URL = "https://archive.ics.uci.edu/static/public/352/online+retail.zip"
ROWS = 541_909
ROWS_SHA256 = "e2a636fd5a0e22cedaee3548e435e665836d90c3b14187f1702b5f3ab778ef78"

FETCH_TIMEOUT_S = 60


def fetch(target: Path, source: str = PUBLIC_URL) -> bool:
    """Put the whole data set at `target`; False if it was there already.

    `source` is a URL or a file: the published ZIP, the XLSX in it, or such a `.csv.gz`.
    Raises BadRetailFile if the rows are not those expected, OSError if it cannot be read.
    """
    if target.exists() and rows_digest(read_rows(target)) == (ROWS, ROWS_SHA256):
        return False
    target.parent.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=target.parent) as temporary:
        fetched, converted = Path(temporary) / "fetched", Path(temporary) / "converted"
        if "://" in source:
            _download(source, fetched)
        else:
            fetched = Path(source)
        write_rows(converted, read_rows(fetched))
        count, digest = rows_digest(read_rows(converted))
        if (count, digest) != (ROWS, ROWS_SHA256):
            raise BadRetailFile(
                f"{source}: expected {ROWS} rows with SHA-256 {ROWS_SHA256}, "
                f"got {count} rows with SHA-256 {digest}"
            )
        converted.replace(target)
    return True


def _download(url: str, target: Path) -> None:
    try:
        with urllib.request.urlopen(url, timeout=FETCH_TIMEOUT_S) as answer, target.open("wb") as f:
            shutil.copyfileobj(answer, f)
    except URLError as error:
        raise OSError(
            f"{url}: {error.reason}; --from also takes a file fetched elsewhere: the ZIP, the XLSX "
            f"in it, or a .csv.gz of its {ROWS} rows"
        ) from error
