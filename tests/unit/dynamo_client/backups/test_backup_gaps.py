"""Which older backups matter when the newest lacks a region's data."""

from datetime import UTC, datetime, timedelta
from typing import Any

from dynamo_client.backups.continuous.restorable import Restorable, describe_overdue
from dynamo_client.backups.regions.scope import Scope
from dynamo_client.backups.repository.last_copies import find_last_copies, find_later_writes
from dynamo_client.backups.repository.layout import Backup
from dynamo_client.backups.snapshots.manifest import Manifest

CART = {"name": "cart", "id": 1, "regions": [["eu", 3], ["us", 3]]}
CARDS = {"name": "cards", "id": 2, "regions": [["eu", 3]]}


def build(age_h: int, tables: list[dict[str, Any]], **gaps: Any) -> Backup:
    taken = (datetime.now(UTC) - timedelta(hours=age_h)).isoformat()
    scope = Scope(**{"names": ["eu", "us"], "skipped": {}, "watermarks": {}, **gaps})
    return Backup(
        str(age_h), None, None, Manifest(taken, "", 1, tables, {}, {}, regions=scope), 0, {}
    )


def test_a_dropped_table_is_kept_only_if_its_region_is_gone() -> None:
    whole, cart = build(2, [CART, CARDS]), CART | {"regions": [["us", 3]]}
    assert not find_last_copies([whole, build(1, [CART])])
    assert find_last_copies([whole, build(1, [cart], names=["us"])]) == {"cards": whole}
    recreated = build(1, [cart, CARDS | {"id": 3, "regions": [["us", 3]]}], names=["us"])
    assert not find_last_copies([whole, recreated])
    assert find_last_copies([whole, recreated], by_id=True) == {"cards": whole}


def test_a_backup_that_read_a_region_after_the_watermark_is_kept() -> None:
    whole = build(2, [CART])
    for offset_ms, expected in ((-1000, [whole]), (1000, [])):
        watermarks = {"cart": {"eu": int(whole.taken.timestamp() * 1000) + offset_ms}}
        assert find_later_writes([whole, build(1, [CART], watermarks=watermarks)]) == expected


def test_a_table_that_recent_backups_lack_is_overdue_unless_excluded() -> None:
    def describe(reason: str, limit_h: int) -> str | None:
        restorable = Restorable(round(datetime.now(UTC).timestamp() * 1000))
        restorable.add_backup(build(3, [CART, CARDS]))
        restorable.add_backup(build(1, [CART], skipped={"cards": reason}))
        return describe_overdue(restorable, 3_600_000 * limit_h, f"{limit_h}h")

    for reason in ("unreachable", "elsewhere"):
        assert "has cards," in describe(reason, 2)
    assert describe("unreachable", 4) is describe("excluded", 2) is None
