"""The OTLP exporter's HTTPS connections, which accept the same CAs as the store's own.

Python's default context refuses certificates that lack the extensions of RFC 5280, as those of a
private CA often do. The chain, its dates and the host name are still verified.
"""

import ssl
from typing import Any

from requests import Session
from requests.adapters import HTTPAdapter
from urllib3.connection import HTTPSConnection
from urllib3.util import create_urllib3_context


class ExportSession(Session):
    def __init__(self) -> None:
        super().__init__()
        self.mount("https://", _Adapter())

    def merge_environment_settings(
        self, url: Any, proxies: Any, stream: Any, verify: Any, cert: Any
    ) -> Any:
        """Prefer the exporter's CA file to REQUESTS_CA_BUNDLE, which would otherwise replace it."""
        return super().merge_environment_settings(url, proxies, stream, verify or self.verify, cert)


class _Adapter(HTTPAdapter):
    def cert_verify(self, conn: Any, url: str, verify: Any, cert: Any) -> None:
        super().cert_verify(conn, url, verify, cert)
        if conn.ConnectionCls is HTTPSConnection:  # A SOCKS proxy needs its own class.
            conn.ConnectionCls = _Connection


class _Connection(HTTPSConnection):
    def connect(self) -> None:
        # A reused context would keep trusting a CA that has been removed from the file.
        self.ssl_context = _create_context()
        if self.proxy_config and self.proxy_is_tunneling:
            to_proxy = _create_context()
            to_proxy.load_verify_locations(self.ca_certs, self.ca_cert_dir)
            self.proxy_config = self.proxy_config._replace(ssl_context=to_proxy)
        super().connect()


def _create_context() -> ssl.SSLContext:
    return create_urllib3_context(verify_flags=ssl.VERIFY_X509_PARTIAL_CHAIN)
