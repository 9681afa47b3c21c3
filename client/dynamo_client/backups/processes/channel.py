"""What a pool and its workers exchange: pickles, each after its length, over private pipes."""

import copyreg
import pickle
from typing import Any, NamedTuple

from dynamo.encryption.keyring import Keyring

LENGTH_BYTES = 8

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


class Finished(NamedTuple):
    """A job has returned `result` or raised `error`."""

    result: Any
    error: Exception | None = None


def encode_message(message: object) -> bytes:
    data = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
    return len(data).to_bytes(LENGTH_BYTES) + data
