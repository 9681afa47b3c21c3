"""The user's choices for reading a product file."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, tzinfo
from typing import Literal

from dynamo_shop.tools.importer.progress import Progress


@dataclass(frozen=True)
class ReadOptions:
    """What a merchant's file may leave unsaid."""

    weight_unit: str = ""
    tax: str = ""
    """`included` or `excluded`: the column to read if the file has both prices."""
    timezone: tzinfo | None = None
    """Of sale dates without an offset. None means `shop_time_zone`."""
    image_base: str = ""
    """The URL that precedes image paths."""
    fetches_images: bool = False
    now: datetime | None = None
    """Decides which sales are running. None means the clock's time."""
    shop_currency: str = ""
    """Of prices that name none, unless the user chose one. Empty until the shop has been asked."""
    shop_time_zone: tzinfo = UTC
    """UTC until the shop has been asked."""
    progress: Progress = field(default_factory=Progress)
    skips_invalid: bool = False
    """Whether a row of the wrong length is a problem of its line, rather than of the file."""
    totals: Literal["refuse", "keep", "skip"] = "refuse"
    """What to do with rows that may hold totals or units."""
    ignored_columns: Sequence[str] = ()
    """The titles of unsupported columns whose cells are no reason to refuse a row."""
