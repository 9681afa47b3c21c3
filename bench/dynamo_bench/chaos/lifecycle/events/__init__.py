"""The events of a cluster's life, one module per topic. List a new module's EVENTS here."""

from dynamo_bench.chaos.lifecycle.events import (
    archive,
    backups,
    disks,
    doctor,
    membership,
    outages,
    point_in_time,
    regions,
    restore,
    revert,
    rotation,
    tables,
    upgrade,
    volumes,
    zones,
)

TOPICS = (
    membership,
    tables,
    disks,
    revert,
    outages,
    doctor,
    rotation,
    upgrade,
    backups,
    restore,
    volumes,
    point_in_time,
    archive,
)
EVENTS = {event.name: event for topic in TOPICS for event in topic.EVENTS}
"""Those that a sequence without regions draws from."""
ALL_EVENTS = EVENTS | {event.name: event for event in (*regions.EVENTS, *zones.EVENTS)}
