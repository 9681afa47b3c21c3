"""Find the location that a user meant, for errors about one that lacks what was asked for."""

import os
from contextlib import suppress

from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.layout import GATEWAY_RECOVERY, find_id
from dynamo_client.backups.repository.locations import MANIFEST, open_location


def suggest_location(name: str) -> str | None:
    """Return a remedy if the backups are one level above or below this location. Blocks."""
    name = name.replace(os.sep, "/").rstrip("/")
    parent, separator, last = name.rpartition("/")
    if find_id(f"{last}/{MANIFEST}"):
        return f"it is one backup's folder, so use {parent or separator or '.'} and --backup {last}"
    folder = f"{name}/{GATEWAY_RECOVERY}"
    with suppress(LocationError):
        if any(map(find_id, open_location(folder).list_files())):
            return f"the gateway's point-in-time recovery is in {folder}"
    return None
