"""Open the embedded store that a setting names. This is the client's only use of `dynamo_node`."""

from os import PathLike

from dynamo.errors import InvalidRequest
from dynamo.wire.embedded import InProcessNode


def load_shared_store(directory: str | PathLike[str]) -> InProcessNode:
    """Return the shared store in a directory. Raises InvalidRequest without its extra."""
    try:
        from dynamo_node import Embedded

        return Embedded(directory, shared=True)
    except ImportError as missing:
        raise InvalidRequest(f"cannot open the directory {directory}: {missing}") from missing
