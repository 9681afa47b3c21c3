"""The security settings and files of `dynamo-node up --secure` and `LocalCluster(secure=True)`."""

from dataclasses import replace
from pathlib import Path

from dynamo.config import ClusterConfig, TlsConfig
from dynamo.encryption.errors import KeyUnavailable, NoKeyFile
from dynamo.encryption.key_file import create_key_file
from dynamo.errors import InvalidCertificate, StorageFailed
from dynamo.membership.upgrade import has_protocol_10
from dynamo.storage.engine import NOT_FINALIZED
from dynamo.storage.offline import read_store
from dynamo.toolkit.process.extras import format_install_line
from dynamo.wire.tls import Tls
from dynamo_node.runtime.directory import CannotStart


def certificate_path(directory: Path) -> Path:
    """Return where a local cluster in `directory` keeps its certificates."""
    return directory.absolute() / "certs"


def root_files(directory: Path) -> Tls:
    """Return the certificate files of the user root of a secured local cluster."""
    certificates = certificate_path(directory)
    return Tls(certificates / "ca.crt", certificates / "client.root.crt")


def key_path(directory: Path) -> Path:
    """Return where a local cluster in `directory` keeps its encryption keys."""
    return directory.absolute() / "encryption.key"


def secure_config(config: ClusterConfig, directory: Path) -> ClusterConfig:
    """Return `config` with every protection on, and its secrets under `directory`."""
    tls = TlsConfig(directory=str(certificate_path(directory)))
    key_file = config.security.encryption_key_file or str(key_path(directory))
    security = replace(
        config.security, authorization="required", tls=tls, encryption_key_file=key_file
    )
    return replace(config, security=security)


def encrypt_config(
    config: ClusterConfig, directory: Path, *, plaintext_copies: bool = False
) -> ClusterConfig:
    """Return `config` with a key under `directory`, unless it has one.

    `plaintext_copies` also turns on that setting.
    """
    if config.security.encryption_key_file:
        return config
    security = replace(
        config.security,
        encryption_key_file=str(key_path(directory)),
        plaintext_copies=plaintext_copies or config.security.plaintext_copies,
    )
    return replace(config, security=security)


def is_secured(config: ClusterConfig, directory: Path) -> bool:
    """Return whether `config` has the settings that `secure_config` gives it."""
    return config.security.tls == secure_config(config, directory).security.tls


def create_secrets(config: ClusterConfig, directory: Path) -> None:
    """Create the missing files of `secure_config`. Raises CannotStart."""
    try:
        from dynamo.wire.certificates import (
            CertificateDirectory,  # Plain clusters do not need X.509.
        )
    except ModuleNotFoundError as missing:
        raise CannotStart(f"{missing}; {format_install_line('node')}") from missing
    create_key(config, directory)
    try:
        CertificateDirectory(certificate_path(directory)).initialize(config.nodes)
    except InvalidCertificate as error:
        raise CannotStart(str(error)) from None


def create_key(config: ClusterConfig, directory: Path) -> None:
    """Create the directory's missing key file if `config` names it. Raises CannotStart."""
    try:
        key_file = key_path(directory)
        if config.security.encryption_key_file == str(key_file) and not key_file.exists():
            for node in config.nodes:
                _require_encryptable(Path(node.data))
            create_key_file(key_file)
    except (KeyUnavailable, StorageFailed) as error:
        raise CannotStart(str(error)) from None


def _require_encryptable(data: Path) -> None:
    """Check a node's data before a key is created, and before `up` remembers --secure."""
    if not (data / "table").exists():
        return
    try:
        with read_store(str(data)) as store:
            if store.states and not has_protocol_10(store.states.get):
                raise CannotStart(NOT_FINALIZED)
    except NoKeyFile:
        raise CannotStart(
            f"{data} is encrypted, but {key_path(data.parent)} is missing; restore that file"
        ) from None
