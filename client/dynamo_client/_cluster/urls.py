"""Parse connection URLs: `dynamo[s]://[ID:SECRET@]HOST[:PORT][,…][/][?option=value&…]`.

A URL may hold a secret, so no error quotes it.
"""

from collections.abc import Callable, Sequence
from typing import Any, Literal, NamedTuple
from urllib.parse import unquote

from dynamo.errors import InvalidRequest
from dynamo.security.access_keys import has_secret
from dynamo.wire.tls import Tls
from dynamo_client.codecs import CODECS

PLAINTEXT_SCHEME, TLS_SCHEME = "dynamo", "dynamos"
_TLS_FILES = ("ca", "cert", "key")


def _parse_milliseconds(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 10 and int(text)):
        raise ValueError("a whole number of milliseconds, at least 1")
    return int(text)


def _parse_codec(text: str) -> object:
    if text not in CODECS:
        raise ValueError(f"one of {', '.join(CODECS)}")
    return CODECS[text]


_OPTIONS: dict[str, Callable[[str], object]] = {
    "reads": str,
    "timeout_ms": _parse_milliseconds,
    "connect_timeout_ms": _parse_milliseconds,
    "codec": _parse_codec,
    "cluster": str,
    "regions": str,
    "tls_ca": str,
    "tls_cert": str,
    "tls_key": str,
}


class ConnectionUrl(NamedTuple):
    seeds: str
    uses_tls: bool
    options: dict[str, Any]
    """The query's parameters, and `access_key`."""

    def select_tls(self, given: Tls | Literal[False] | None) -> Tls | Literal[False]:
        """Return the files to use. A URL never turns off TLS that the caller asked for."""
        if not self.uses_tls:
            return given or False
        fallback = given or Tls.from_environment()
        files = vars(fallback) if isinstance(fallback, Tls) else {}
        if "tls_cert" in self.options:
            files = {"ca": files.get("ca")}
        chosen: dict[str, Any] = {
            name: self.options.get(f"tls_{name}", files.get(name)) for name in _TLS_FILES
        }
        if chosen["ca"] is None:
            raise InvalidRequest(
                f"{TLS_SCHEME}:// needs a CA; add ?tls_ca=FILE or set DYNAMO_TLS_CA"
            )
        return Tls(**chosen)

    def __repr__(self) -> str:
        return f"ConnectionUrl({self.seeds!r})"


def find_url(seeds: Sequence[str]) -> ConnectionUrl | None:
    """Return the URL among `connect`'s seed arguments, if any. Raises InvalidRequest."""
    if not any("://" in text for text in seeds):
        return None
    if len(seeds) > 1:
        raise InvalidRequest(
            "a URL must be the only seed; list more nodes as dynamo://A:7400,B:7400"
        )
    return _parse_url(seeds[0].strip())


def _parse_url(text: str) -> ConnectionUrl:
    scheme, _, rest = text.partition("://")
    if scheme.lower() not in (PLAINTEXT_SCHEME, TLS_SCHEME):
        raise InvalidRequest(
            f"write HOST:PORT or a URL that starts with {PLAINTEXT_SCHEME}:// or {TLS_SCHEME}://"
            + (f", not {scheme}://" if scheme.isalpha() else "")
        )
    location, _, query = rest.partition("?")
    access_key, has_key, seeds = location.removesuffix("/").rpartition("@")
    if "/" in seeds:
        raise InvalidRequest("a URL has one scheme and no path; write dynamo://A:7400,B:7400")
    if has_secret(unquote(seeds + query)):
        raise InvalidRequest(f"the access key is misplaced; write {TLS_SCHEME}://ID:SECRET@HOST")
    uses_tls, options = scheme.lower() == TLS_SCHEME, _parse_query(query)
    if has_key:
        options["access_key"] = unquote(access_key)
    if not uses_tls and any(name.startswith(("tls_", "access_key")) for name in options):
        raise InvalidRequest(f"access keys and tls_ options need TLS; write {TLS_SCHEME}://")
    return ConnectionUrl(seeds, uses_tls, options)


def _parse_query(query: str) -> dict[str, Any]:
    options: dict[str, Any] = {}
    for pair in filter(None, query.split("&")):
        name, _, value = pair.partition("=")
        if name not in _OPTIONS:
            shown = f" {name!r}" if name.isidentifier() else ""
            raise InvalidRequest(f"unknown URL option{shown}; use {', '.join(_OPTIONS)}")
        if name in options or not value:
            raise InvalidRequest(f"the URL option {name} needs exactly one value")
        try:
            options[name] = _OPTIONS[name](unquote(value))
        except ValueError as error:
            raise InvalidRequest(f"the URL option {name}={value!r} must be {error}") from None
    return options
