"""Use the client and `dynamo` where platforms differ. It needs the extras backup and parquet.

    python platform_tour.py SEEDS [CHECK...]

Run it with the Python under test, such as a Windows one under Wine, against a disposable cluster.
"""

import asyncio
import gzip
import json
import os
import socket
import subprocess
import sys
import traceback
from contextlib import chdir
from pathlib import Path
from subprocess import PIPE
from tempfile import TemporaryDirectory

from dynamo.encryption.key_file import create_key_file
from dynamo_client import connect, sync

SEEDS, TIMEOUT_S = sys.argv[1], 120
COMMAND = [sys.executable, "-m", "dynamo_client.cli", "--timeout-ms", "30000", "--seeds", SEEDS]
TEXT = "Łódź 東京\none\r\ntwo\x1a"
ROWS = {f"{number:04}": TEXT + os.urandom(4000).hex() for number in range(30)}
"""More than a pipe holds, even when compressed."""
WATCHER = """
import os, signal, sys, threading
from dynamo_client.sync import connect

def press_ctrl_c():  # Windows handles it on a new thread.
    signal.raise_signal(signal.SIGINT) if os.name == "nt" else os.kill(os.getpid(), signal.SIGINT)

signal.signal(signal.SIGINT, signal.default_int_handler)
with connect(sys.argv[1], timeout_ms=30_000) as db:
    changes = db.table(sys.argv[2]).watch()
    threading.Timer(2, press_ctrl_c).start()
    list(changes)
"""


def run(*words, stdin=b"", status=0):
    ended = subprocess.run([*COMMAND, *words], input=stdin, capture_output=True, timeout=TIMEOUT_S)
    assert ended.returncode == status, (words, ended.returncode, ended.stderr[-600:])
    return ended


def create_table(db, rows=()):
    db.create_table(name := f"tour{os.urandom(4).hex()}", conflict_rule="strong")
    db.mapping(name).update(rows)
    return name


def check_arguments(db):
    table = create_table(db)
    Path("file").touch()
    for key, value in ("*", "pa$$word %PATH% $PATH"), ("~", TEXT):
        run("put", table, key, value)
        assert db.mapping(table)[key] == value


def check_output(db):
    table = create_table(db, {"k": TEXT})
    assert json.loads(run("--json", "get", table, "k").stdout)["value"] == TEXT
    assert run("get", table, "k").stdout == f"{TEXT}\n".encode()


def check_files(db):
    source = create_table(db, ROWS)
    for file in "Łódź 1.csv", "Łódź 1.parquet":
        run("export", source, file)
        run("import", target := create_table(db), file)
        assert dict(db.mapping(target).items()) == ROWS


def check_pipes(db):
    lines = run("export", source := create_table(db, ROWS), "-").stdout
    run("export", source, "piped.parquet")
    for content in lines, gzip.compress(lines), Path("piped.parquet").read_bytes():
        run("import", target := create_table(db), "-", stdin=content)
        assert dict(db.mapping(target).items()) == ROWS


def check_closed_pipe(db):
    table = create_table(db, ROWS)
    for words in ("export", table, "-"), ("scan", table), ("--help",):
        with subprocess.Popen([*COMMAND, *words], stdout=PIPE, stderr=PIPE) as command:
            command.stdout.close()
            assert not (errors := command.stderr.read()), errors[-600:]
            assert command.wait(TIMEOUT_S) == 1


def check_refused_connection(_):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        seed = f"127.0.0.1:{unused.getsockname()[1]}"
        errors = run("--seeds", seed, "--timeout-ms", "5000", "ring", status=1).stderr
    assert b"refused" in errors, errors


def check_backups(db):
    table, key = create_table(db, ROWS), ("--key-file", "key")
    create_key_file("key")
    run("snapshot", "snapshot")
    for _ in range(2):
        errors = run("backup", "create", location := os.path.abspath("Łódź"), *key).stderr
        assert b"key file" not in errors, errors
    run("backup", "verify", location, *key)
    run("restore", location, "--table", table, "--as", f"{table}b", *key)
    assert dict(db.mapping(f"{table}b").items()) == ROWS


def check_asyncio(db):
    async def write_and_read(name, value):
        async with connect(SEEDS.replace("127.0.0.1", "localhost"), timeout_ms=30_000) as other:
            await other.strong(name).put("k", value)
            assert (await other.strong(name).get("k")).value == value

    asyncio.run(write_and_read(create_table(db), os.urandom(900_000)))


def check_interrupt(db):
    """Without a change to the table, only Ctrl-C ends the wait."""
    db.create_table(table := f"tour{os.urandom(4).hex()}")
    command = [sys.executable, "-c", WATCHER, SEEDS, table]
    ended = subprocess.run(command, stdin=PIPE, capture_output=True, timeout=TIMEOUT_S / 3)
    assert b"KeyboardInterrupt" in ended.stderr, ended.stderr


def main():
    failed = []
    names = sys.argv[2:] or [name[6:] for name in globals() if name.startswith("check_")]
    with TemporaryDirectory() as folder, chdir(folder), sync.connect(SEEDS, timeout_ms=30e3) as db:
        for name in names:
            try:
                globals()[f"check_{name}"](db)
            except Exception:
                traceback.print_exc()
                failed.append(name)
    print(f"{sys.platform}: {len(failed)} of {len(names)} checks failed", *failed)
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
