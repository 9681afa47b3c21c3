"""One source of AWS credentials for a process and its workers.

Resolving them may prompt for an MFA code or run a `credential_process`. A worker has no terminal,
so it asks its parent for the current keys before each request, and keeps none that could expire.

A backup or restore renews temporary keys before they expire, and reloads other keys every five
minutes. Keys that S3 or STS rejects are resolved again at once, from the current files.
"""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from threading import Lock, local
from typing import Any

import boto3
import botocore.session
from botocore.credentials import Credentials, RefreshableCredentials
from botocore.exceptions import ClientError, NoCredentialsError, RefreshWithMFAUnsupportedError

STATIC_KEYS_S = 300.0
"""Keys without an expiry are read again after this long, because their file may be rotated."""
ROLE_MARGIN_S = 120
"""A role that botocore has not renewed this long before its expiry is assumed anew."""


class SharedCredentials(Credentials):  # type: ignore[misc]
    """Signs each request with the keys that `fetch` returns. It is also its own provider."""

    def __init__(self, fetch: Callable[[], Any]) -> None:
        super().__init__("", "", method="shared")
        self._fetch = fetch
        self._thread = local()

    @property
    def last_keys(self) -> Any:
        """The keys that signed this thread's latest request, or None."""
        return getattr(self._thread, "keys", None)

    def load_credentials(self) -> SharedCredentials:
        return self

    def get_frozen_credentials(self) -> Any:
        self._thread.keys = self._fetch()
        return self._thread.keys


class KeySource:
    """Keeps what boto3 has resolved, for as long as the AWS variables stay the same."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._credentials: Any = None
        self._keys: Any = None
        self._variables: dict[str, str] = {}
        self._resolved_s = 0.0

    def read_keys(self) -> Any:
        """Return botocore's ReadOnlyCredentials. Blocks, and may prompt. Raises boto3's errors."""
        with self._lock:
            if self._credentials is not None and _read_variables() == self._variables:
                # botocore renews temporary keys, unless that takes another MFA code. It may also
                # present a source key that has since been rotated, which STS rejects.
                with suppress(RefreshWithMFAUnsupportedError, ClientError):
                    self._keys = self._credentials.get_frozen_credentials()
                    if not self._is_stale():
                        return self._keys
            self._resolve()
            return self._keys

    def replace_keys(self, rejected: Any, *, allows_prompt: bool) -> bool:
        """Resolve the credentials again, and return whether the keys now differ from `rejected`.

        Requests that were rejected together share one resolution. Blocks. Raises boto3's errors.
        """
        with self._lock:
            if self._keys == rejected and (allows_prompt or not self._may_prompt()):
                self._resolve()
            return bool(self._keys != rejected)

    def _resolve(self) -> None:
        """Read the AWS settings from the start. A failure leaves the previous keys in use."""
        variables = _read_variables()
        if (credentials := boto3.Session().get_credentials()) is None:
            raise NoCredentialsError
        self._keys = credentials.get_frozen_credentials()
        self._credentials, self._variables = credentials, variables
        self._resolved_s = time.monotonic()

    def _may_prompt(self) -> bool:
        """Consider every profile, because any in a chain of roles may ask for an MFA code."""
        profiles = botocore.session.get_session().full_config["profiles"].values()
        is_role = getattr(self._credentials, "method", "") == "assume-role"
        return is_role and any("mfa_serial" in profile for profile in profiles)

    def _is_stale(self) -> bool:
        credentials = self._credentials
        if isinstance(credentials, RefreshableCredentials):
            return credentials.method == "assume-role" and bool(
                credentials.refresh_needed(ROLE_MARGIN_S)
            )
        return time.monotonic() - self._resolved_s >= STATIC_KEYS_S


def _read_variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.copy().items() if "AWS_" in name}
