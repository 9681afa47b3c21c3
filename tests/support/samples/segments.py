"""Reads log segments that a test holds in memory."""

from dynamo.storage.wal.segment import LoggedGroup, read_valid_groups


def list_groups(data: bytes, generation: int) -> list[LoggedGroup]:
    return list(read_valid_groups(lambda at, size: data[at : at + size], len(data), generation))
