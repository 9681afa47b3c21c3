"""PrestaShop's product list export and its import format."""

from dynamo_shop.tools.importer.rows import Row
from dynamo_shop.tools.importer.statuses import apply_status


def resolve_rows(rows: list[Row]) -> list[Row]:
    for row in rows:
        if row.read_flag("published") is False:
            row.leave_out("unpublished", "published")
        elif row.read_flag("status") is False:
            row.leave_out("unpublished", "status")
        elif row.read_flag("orderable") is False:
            row.leave_out("not available for order", "orderable")
        apply_status(row, hidden=("none",))
        if "reference" in row.cells:
            row.cells.setdefault("id", row.cells["reference"])
        for feature in row.cells.get("features", "").split(","):
            name, value, *_ = [*map(str.strip, feature.split(":")), ""]
            if name and value:
                row.attributes[name.lower()] = value
    return rows
