"""The listener's TLS certificate, which is reloaded when its files change."""

import ssl
from pathlib import Path

from dynamo_client import InvalidCertificate


class ServerCertificate:
    """Keeps `context` loaded with the latest usable files. Raises InvalidCertificate."""

    def __init__(self, cert: Path, key: Path | None) -> None:
        beside = cert.with_suffix(".key")
        self._files = cert, key or (beside if beside.exists() else cert)
        self._loaded: list[int] = []
        self.context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        self.reload()

    def reload(self) -> None:
        """Load the files if they changed. After InvalidCertificate the old ones stay in use."""
        try:
            versions = [file.stat().st_ctime_ns for file in self._files]
            if versions != self._loaded:
                # A failed load can leave a context with a new certificate and the old key.
                for context in (ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), self.context):
                    context.load_cert_chain(*self._files, password="")
                self._loaded = versions
        except OSError as error:
            cert, key = self._files
            raise InvalidCertificate(
                f"cannot serve HTTPS with {cert} and {key}: {error.strerror}; "
                "pass a PEM certificate and its key, without a passphrase"
            ) from None
