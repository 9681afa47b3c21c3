"""The default wait of a lock. Tables import it without loading the locks."""


class DefaultWaitMs(int):
    """A wait that the caller did not choose. `acquire` must not give up silently after it."""


LOCK_WAIT_MS = DefaultWaitMs(60_000)
