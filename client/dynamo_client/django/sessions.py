"""A Django session engine on a strong table, so that a logout is never undone by a late save.

Sessions are stored under the hash of their key: reading the table does not reveal the cookies.
"""

from contextlib import suppress
from pathlib import PurePath
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends.base import CreateError, SessionBase, UpdateError
from django.core.exceptions import ImproperlyConfigured

from dynamo_client.django.tables import (
    clamp_ttl,
    hash_key,
    open_mapping,
    open_table,
    recreating_table,
)
from dynamo_client.sync import Conflict, StrongTable

DEFAULT_TABLE = "django_session"
SAVE_ATTEMPTS = 10


class SessionStore(SessionBase):  # type: ignore[misc]
    """Uses the settings `DYNAMO_URL` and, optionally, `DYNAMO_SESSION_TABLE`."""

    def load(self) -> dict[str, Any]:
        value = open_mapping(*_locate_table()).get(hash_key(self.session_key or ""))
        if value is None:
            self._session_key: str | None = None
            return {}
        return dict(self.decode(value))

    def exists(self, session_key: str) -> bool:
        return hash_key(session_key or "") in open_mapping(*_locate_table())

    def create(self) -> None:
        while True:
            self._session_key = self._get_new_session_key()
            with suppress(CreateError):
                self.save(must_create=True)
                self.modified = True
                return

    @recreating_table
    def save(self, must_create: bool = False) -> None:
        session = self._get_session(no_load=must_create or self.session_key is None)
        if self.session_key is None:
            self.create()
            return
        table, key, age_s = self._table, hash_key(self.session_key), self.get_expiry_age()
        value, ttl = self.encode(session), clamp_ttl(age_s)
        if must_create:
            try:
                table.put(key, value, if_absent=True, ttl=ttl)
            except Conflict:
                raise CreateError from None
        if age_s <= 0:
            table.delete(key)
        elif not must_create:
            self._replace(key, value, age_s)

    def delete(self, session_key: str | None = None) -> None:
        if session_key := session_key or self.session_key:
            open_mapping(*_locate_table()).delete(hash_key(session_key))

    @classmethod
    def clear_expired(cls) -> None:
        """Do nothing: the store removes expired sessions."""

    def _replace(self, key: str, value: str, age_s: float) -> None:
        """Overwrite a session that still exists. Raises UpdateError."""
        item = self._table.get(key)
        for _ in range(SAVE_ATTEMPTS):
            if not item.found:
                raise UpdateError
            try:
                self._table.put(key, value, if_version=item.version, ttl=clamp_ttl(age_s))
            except Conflict as conflict:
                item = conflict.item
            else:
                return
        # A concurrent save succeeded, and the last writer wins: this one counts as the earlier.
        if not item.found:
            raise UpdateError

    @property
    def _table(self) -> StrongTable:
        return open_table(*_locate_table())


def _locate_table() -> tuple[str | PurePath, str]:
    if not getattr(settings, "DYNAMO_URL", None):
        raise ImproperlyConfigured("set DYNAMO_URL, such as 'dynamo://127.0.0.1:7400'")
    return settings.DYNAMO_URL, getattr(settings, "DYNAMO_SESSION_TABLE", DEFAULT_TABLE)
