"""The security settings and files of `dynamo-node up --secure` and `LocalCluster(secure=True)`."""

from dataclasses import replace
from pathlib import Path

from dynamo.config import ClusterConfig, TlsConfig
from dynamo.errors import InvalidCertificate
from dynamo_node.runtime.directory import CannotStart


def certificate_path(directory: Path) -> Path:
    """Return where a local cluster in `directory` keeps its certificates."""
    return directory.absolute() / "certs"


def secure_config(config: ClusterConfig, directory: Path) -> ClusterConfig:
    """Return `config` with every protection on, and its secrets under `directory`."""
    tls = TlsConfig(directory=str(certificate_path(directory)))
    return replace(config, security=replace(config.security, authorization="required", tls=tls))


def is_secured(config: ClusterConfig, directory: Path) -> bool:
    """Return whether `config` has the settings that `secure_config` gives it."""
    return config.security.tls == secure_config(config, directory).security.tls


def create_secrets(config: ClusterConfig, directory: Path) -> None:
    """Create the missing files of `secure_config`. Raises CannotStart."""
    from dynamo_node.certificates import CertificateDirectory  # Plain clusters do not need X.509.

    try:
        CertificateDirectory(certificate_path(directory)).initialize(config.nodes)
    except InvalidCertificate as error:
        raise CannotStart(str(error)) from None
