"""What a pool and its workers exchange: pickles, each after its length, over private pipes."""

import copyreg
import pickle
from collections.abc import Callable
from typing import Any, NamedTuple

from dynamo.encryption.keyring import Keyring

LENGTH_BYTES = 8
REPLY_MARK = b"R"
"""Precedes the pickle that answers a `ParentCall`. No pickle starts with it."""

# Only the master keys are passed on, so that each process encrypts with a subkey of its own.
copyreg.pickle(Keyring, lambda keyring: (Keyring, ([*keyring.keys.values()], keyring.source)))


class Connection(NamedTuple):
    """The first message to a worker. Pairs of a function and a job follow."""

    options: dict[str, Any]
    """The arguments of `Database`; empty if the jobs need no cluster."""
    is_administrative: bool


class Advanced(NamedTuple):
    """A job has completed this many more items."""

    items: int


class ParentCall(NamedTuple):
    """A worker waits for the result of this function."""

    function: Callable[[], object]


class Finished(NamedTuple):
    """A job has returned `result` or raised `error`."""

    result: Any
    error: Exception | None = None


def encode_message(message: object, mark: bytes = b"") -> bytes:
    data = mark + pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
    return len(data).to_bytes(LENGTH_BYTES) + data
