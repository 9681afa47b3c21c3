"""Read and change key files. Every function raises KeyFileError.

    {"keys": [{"id": 1, "secret": "<32 bytes in base64 or hex>", "created": "<ISO 8601>"}]}

A file that holds only a secret, as from `openssl rand -base64 32`, is read as key 1.
"""

import base64
import errno
import json
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from dynamo.encryption.errors import KeyFileError
from dynamo.encryption.keyring import KEY_BYTES, KEY_IDS, Key, Keyring
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.json_files import parse_json
from dynamo.toolkit.inputs.text import read_text
from dynamo.toolkit.process.files import create_directory, create_private_file, replace_private_file
from dynamo.toolkit.process.platforms import require_posix


def load_keyring(path: str | Path) -> Keyring:
    """Read a key file, or the only file in a directory such as a Kubernetes secret mount.

    A file that every user can read is limited to its owner and group, or else refused.
    """
    with _translate_errors(path):
        file = _find_file(path)
        keys = _parse_keys(read_text(file))
        if _is_public(file):
            with suppress(OSError):  # a node may read root's file through its group
                file.chmod(stat.S_IMODE(file.stat().st_mode) & ~stat.S_IRWXO)
        if _is_public(file):
            raise KeyFileError(
                f"every user can read the key file {path}; set its mode to 0600, or in Kubernetes "
                "the secret volume's defaultMode to 0440"
            )
    return Keyring(keys, str(path))


def create_key_file(path: str | Path) -> Keyring:
    """Create a file with one new key and mode 0600. An existing file is never replaced."""
    file = Path(path).expanduser()
    keyring = Keyring([_generate_key(KEY_IDS[0])], str(path))
    content = _encode_keys(keyring)
    with _translate_errors(path):
        create_directory(file.parent)
        create_private_file(file, content)
        if file.read_bytes() != content:
            raise KeyFileError(f"{path} exists already; add a key with `dynamo-node keys rotate`")
    return keyring


def rotate_key(path: str | Path) -> Keyring:
    """Add a new active key. The older keys remain for decryption."""
    with _lock(path) as file:
        old = load_keyring(file)
        if old.active_id + 1 not in KEY_IDS:
            raise KeyFileError(f"{path} has used the last key id, {old.active_id}; use a new file")
        return _save(file, [*old.keys.values(), _generate_key(old.active_id + 1)])


def retire_key(path: str | Path, key_id: int) -> Keyring:
    """Remove an inactive key. Data that is still encrypted with it becomes unreadable."""
    with _lock(path) as file:
        old = load_keyring(file)
        if key_id not in old.keys:
            raise KeyFileError(f"{path} has no key {key_id}; its keys are {list(old.keys)}")
        if key_id == old.active_id:
            raise KeyFileError(f"key {key_id} is active; run `dynamo-node keys rotate` first")
        return _save(file, [key for key in old.keys.values() if key.id != key_id])


def _is_public(file: Path) -> bool:
    """Windows has access lists instead, and reports this bit for every file."""
    return sys.platform != "win32" and bool(file.stat().st_mode & stat.S_IROTH)


def _generate_key(key_id: int) -> Key:
    return Key(key_id, os.urandom(KEY_BYTES), datetime.now(UTC).isoformat(timespec="seconds"))


def _save(file: Path, keys: list[Key]) -> Keyring:
    keyring = Keyring(keys, str(file))
    replace_private_file(file, _encode_keys(keyring))
    return keyring


def _encode_keys(keyring: Keyring) -> bytes:
    entries = [
        {"id": key.id, "secret": base64.b64encode(key.secret).decode(), "created": key.created}
        for key in keyring.keys.values()
    ]
    return json.dumps({"keys": entries}, indent=2).encode() + b"\n"


def _parse_keys(text: str) -> list[Key]:
    """Raise ValueError without quoting the text, any part of which may be secret."""
    lines = ["" if line.lstrip().startswith(("#", "//")) else line for line in text.splitlines()]
    text = "\n".join(lines)
    if not text.lstrip().startswith("{"):
        return [Key(KEY_IDS[0], _parse_secret(text, "content other than a JSON object"))]
    entries = parse_json(text).get("keys")
    if not isinstance(entries, list) or not entries:
        raise ValueError('"keys" must be a list of at least one key')
    keys = [_parse_entry(entry, number) for number, entry in enumerate(entries, 1)]
    if len({key.id for key in keys}) < len(keys):
        raise ValueError("two keys have the same id")
    return keys


def _parse_entry(entry: Any, number: int) -> Key:
    key_id = entry.get("id") if isinstance(entry, dict) else None
    if isinstance(key_id, str) and key_id.isdecimal():
        key_id = int(key_id)
    if key_id is None or key_id not in KEY_IDS:
        raise ValueError(f'entry {number} needs an "id" from 1 to {KEY_IDS[-1]}')
    secret = _parse_secret(str(entry.get("secret")), f'the "secret" of key {key_id}')
    return Key(int(key_id), secret, str(entry.get("created") or ""))


def _parse_secret(text: str, subject: str) -> bytes:
    digits = "".join(text.split())
    with suppress(ValueError):
        if len(digits) == 2 * KEY_BYTES:
            return bytes.fromhex(digits)
        standard = digits.rstrip("=").replace("-", "+").replace("_", "/")
        secret = base64.b64decode(standard + "=", validate=True)
        if len(secret) == KEY_BYTES:
            return secret
    raise ValueError(f"{subject} must be {KEY_BYTES} bytes in base64 or hex")


def _find_file(path: str | Path) -> Path:
    file = Path(path).expanduser()
    if not file.is_dir():
        return file
    visible = [entry for entry in file.iterdir() if not entry.name.startswith(".")]
    if len(visible) != 1:
        raise KeyFileError(f"{path} is a directory with {len(visible)} files; name the key file")
    return visible[0]


@contextmanager
def _lock(path: str | Path) -> Iterator[Path]:
    """Yield the file behind any symlinks. Lock its directory, because the file is replaced."""
    with _translate_errors(path):
        require_posix("changing a key file", KeyFileError)
        import fcntl

        file = _find_file(path).resolve()
        descriptor = os.open(file.parent, os.O_RDONLY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield file
        finally:
            os.close(descriptor)


_REMEDIES: dict[int | None, str] = {
    errno.ENOENT: "check the path, or run `dynamo-node keys create` for new data",
    errno.EROFS: "change a writable copy and update the mounted secret from it",
    errno.EWOULDBLOCK: "another command is changing it, so try again",
}


@contextmanager
def _translate_errors(path: str | Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        remedy = _REMEDIES.get(error.errno, "check the path and permissions")
        raise KeyFileError(f"key file {path} cannot be used: {error.strerror}; {remedy}") from None
    except ValueError as error:
        problem = error.problem if isinstance(error, InputError) else error
        raise KeyFileError(
            f"{path} is not a valid key file: {problem}; check the path or restore it from a copy"
        ) from None
