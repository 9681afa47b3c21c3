"""One source of AWS credentials for a process and its workers.

Resolving them may prompt for an MFA code or run a `credential_process`. A worker has no terminal,
so it asks its parent for the current keys before each request, and keeps none that could expire.

A backup or restore renews temporary keys before they expire, and reloads other keys every five
minutes.
"""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from threading import Lock
from typing import Any

import boto3
from botocore.credentials import Credentials, RefreshableCredentials
from botocore.exceptions import NoCredentialsError, RefreshWithMFAUnsupportedError

STATIC_KEYS_S = 300.0
"""Keys without an expiry are read again after this long, because their file may be rotated."""
ROLE_MARGIN_S = 120
"""A role that botocore has not renewed this long before its expiry is assumed anew."""


class SharedCredentials(Credentials):  # type: ignore[misc]
    """Signs each request with the keys that `fetch` returns. It is also its own provider."""

    def __init__(self, fetch: Callable[[], Any]) -> None:
        super().__init__("", "", method="shared")
        self._fetch = fetch

    def load_credentials(self) -> "SharedCredentials":
        return self

    def get_frozen_credentials(self) -> Any:
        return self._fetch()


class KeySource:
    """Keeps what boto3 has resolved, for as long as the AWS variables stay the same."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._credentials: Any = None
        self._variables: dict[str, str] = {}
        self._resolved_s = 0.0

    def read_keys(self) -> Any:
        """Return botocore's ReadOnlyCredentials. Blocks, and may prompt. Raises boto3's errors."""
        variables = {name: value for name, value in os.environ.copy().items() if "AWS_" in name}
        with self._lock:
            if self._credentials is not None and variables == self._variables:
                # botocore renews temporary keys, unless that takes another MFA code.
                with suppress(RefreshWithMFAUnsupportedError):
                    keys = self._credentials.get_frozen_credentials()
                    if not self._is_stale():
                        return keys
            if (credentials := boto3.Session().get_credentials()) is None:
                raise NoCredentialsError
            keys = credentials.get_frozen_credentials()
            self._credentials, self._variables = credentials, variables
            self._resolved_s = time.monotonic()
            return keys

    def _is_stale(self) -> bool:
        credentials = self._credentials
        if isinstance(credentials, RefreshableCredentials):
            return credentials.method == "assume-role" and bool(
                credentials.refresh_needed(ROLE_MARGIN_S)
            )
        return time.monotonic() - self._resolved_s >= STATIC_KEYS_S
