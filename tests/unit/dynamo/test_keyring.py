"""The cipher, the key file and `dynamo-node keys`."""

import base64
import gzip
import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from dynamo.encryption.errors import DamagedCiphertext, KeyFileError, UnknownKey, WrongKey
from dynamo.encryption.key_file import create_key_file, load_keyring, retire_key, rotate_key
from dynamo.encryption.keyring import OVERHEAD_BYTES, Key, Keyring, read_key_id
from dynamo_node.cli import main

SECRET = bytes(range(224, 256))
BASE64 = base64.b64encode(SECRET).decode()
ENTRY = {"id": 1, "secret": BASE64}
DOCUMENT = json.dumps({"keys": [ENTRY]}, indent=1)


@pytest.mark.parametrize("size", [0, 1, 70_000])
def test_round_trip(size: int) -> None:
    keyring = Keyring([Key(1, SECRET)])
    ciphertext = keyring.encrypt(bytes(size), b"item")
    assert len(ciphertext) == size + OVERHEAD_BYTES
    assert ciphertext != keyring.encrypt(bytes(size), b"item")
    assert Keyring([Key(1, SECRET)]).decrypt(ciphertext, b"item") == bytes(size)
    with pytest.raises(DamagedCiphertext):
        keyring.decrypt(ciphertext, b"another item")


def test_stored_format_stays_readable() -> None:
    stored = base64.b64decode("wQAB9uLgPBdlTcH3hcjL/ZdCJTB0Yk6bVyuiMdzynHOYkkbOw1dQgMQhHwg2DvCx")
    assert Keyring([Key(1, SECRET)]).decrypt(stored, b"item") == b"tea"


def test_damage_is_never_reported_as_a_key_problem() -> None:
    keyring = Keyring([Key(1, SECRET)])
    ciphertext = keyring.encrypt(b"value")
    for bit in range(8 * len(ciphertext)):
        flipped = (int.from_bytes(ciphertext) ^ 1 << bit).to_bytes(len(ciphertext))
        for damaged in (flipped, ciphertext[: bit // 8]):
            with pytest.raises(DamagedCiphertext):
                keyring.decrypt(damaged)


def test_subkey_changes_after_its_quota(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo.encryption.keyring.VALUES_PER_SUBKEY", 3)
    keyring = Keyring([Key(1, SECRET)])
    ciphertexts = [keyring.encrypt(b"value") for _ in range(9)]
    assert len({ciphertext[:17] for ciphertext in ciphertexts}) == 3
    assert set(map(keyring.decrypt, ciphertexts)) == {b"value"}


def test_rotation_and_retirement(tmp_path: Path) -> None:
    file = tmp_path / "new" / "keys"
    old = create_key_file(file).encrypt(b"old")
    assert file.stat().st_mode & 0o777 == 0o600
    new = rotate_key(file).encrypt(b"new")
    assert (read_key_id(old), read_key_id(new)) == (1, 2)
    assert load_keyring(file).decrypt(old) == b"old"
    retire_key(file, 1)
    assert load_keyring(file).decrypt(new) == b"new"
    with pytest.raises(UnknownKey):
        load_keyring(file).decrypt(old)
    with pytest.raises(WrongKey):
        create_key_file(tmp_path / "other").decrypt(old)
    assert file.stat().st_mode & 0o777 == 0o600
    assert os.listdir(file.parent) == ["keys"]


def test_concurrent_rotations_lose_no_key(tmp_path: Path) -> None:
    file = tmp_path / "keys"
    create_key_file(file)
    with ThreadPoolExecutor(4) as pool:
        attempts = [pool.submit(rotate_key, file) for _ in range(8)]
    rotated = [each.result() for each in attempts if not isinstance(each.exception(), KeyFileError)]
    assert len(load_keyring(file).keys) == 1 + len(rotated) > 1


@pytest.mark.parametrize(
    "content",
    [
        DOCUMENT.replace("\n", "\r\n").encode(),
        f"# production\n\n{DOCUMENT}".encode("utf-8-sig"),
        f" {BASE64}\n".encode(),
        base64.urlsafe_b64encode(SECRET).rstrip(b"="),
        SECRET.hex().upper().encode(),
    ],
)
def test_accepted_spellings(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "keys").write_bytes(content)
    assert load_keyring(tmp_path / "keys").keys == {1: Key(1, SECRET)}


@pytest.mark.parametrize("content", [DOCUMENT.encode("utf-32"), gzip.compress(b"00" * 32, mtime=0)])
def test_a_key_file_is_plain_utf_8(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "keys").write_bytes(content)
    with pytest.raises(KeyFileError, match="not UTF-8"):
        load_keyring(tmp_path / "keys")


@pytest.mark.parametrize(
    "text",
    [
        "",
        BASE64[:-5],
        DOCUMENT[:-4],
        json.dumps({"keys": []}),
        json.dumps({"keys": [BASE64]}),
        json.dumps({"keys": [{"id": BASE64}]}),
        json.dumps({"keys": [ENTRY, ENTRY]}),
    ],
)
def test_invalid_file_is_not_quoted(tmp_path: Path, text: str) -> None:
    (tmp_path / "keys").write_text(text)
    with pytest.raises(KeyFileError) as caught:
        load_keyring(tmp_path / "keys")
    assert BASE64[:8] not in str(caught.value)


def test_a_public_key_file_is_made_private_or_refused(tmp_path: Path, monkeypatch) -> None:
    file = tmp_path / "keys"
    file.write_text(DOCUMENT)
    file.chmod(0o644)

    def refuse(path: Path, mode: int) -> None:
        raise PermissionError

    with monkeypatch.context() as patch:
        patch.setattr(Path, "chmod", refuse)
        with pytest.raises(KeyFileError, match="every user can read"):
            load_keyring(file)
    assert load_keyring(file).active_id == 1
    assert file.stat().st_mode & 0o777 == 0o640, "a node may read it through its group"


def test_kubernetes_secret_mount(tmp_path: Path) -> None:
    created = create_key_file(tmp_path / "..2030_01_01" / "keys")
    (tmp_path / "..data").symlink_to("..2030_01_01")
    (tmp_path / "keys").symlink_to("..data/keys")
    (tmp_path / "keys").chmod(0o440)
    assert load_keyring(tmp_path).keys == load_keyring(tmp_path / "keys").keys == created.keys
    rotate_key(tmp_path / "keys")
    assert (tmp_path / "keys").is_symlink()
    assert (tmp_path / "keys").stat().st_mode & 0o777 == 0o440


@pytest.mark.slow
def test_commands(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "keys"
    for command, status in [
        ("list", 1),
        ("create", 0),
        ("create", 1),
        ("retire 1 --yes", 1),
        ("rotate", 0),
        ("retire 1", 2),
        ("retire 7 --yes", 1),
        ("list", 0),
        ("retire 1 --yes", 0),
        ("list --json", 0),
    ]:
        verb, *options = command.split()
        with pytest.raises(SystemExit) as caught:
            main(["keys", verb, str(file), *options])
        assert caught.value.code == status, command
    printed = capsys.readouterr().out
    (listed,) = json.loads(printed.splitlines()[-1])["keys"]
    assert (listed["id"], listed["state"]) == (2, "active")
    assert json.loads(file.read_text())["keys"][0]["secret"] not in printed
