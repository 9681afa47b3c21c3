"""The mail server that keeps mails: one file for each, however often it comes."""

from email.message import EmailMessage
from pathlib import Path

import aiosmtplib
import pytest

from dynamo_shop.domain.errors import Full
from dynamo_shop.simulated.sink import mailbox, server
from dynamo_shop.simulated.sink.mailbox import Mailbox, deliveries


def mail(message_id: str, text: str = "Thank you.") -> EmailMessage:
    made = EmailMessage()
    made["From"], made["To"], made["Message-ID"] = "shop@a.invalid", "alice@b.invalid", message_id
    made.set_content(text)
    return made


def test_a_repeated_mail_is_one_file_and_counted(tmp_path: Path) -> None:
    for times in (1, 2, 3):
        assert Mailbox(tmp_path).keep(mail("<o1@shop>").as_bytes()) == times, "also by another"
    Mailbox(tmp_path).keep(mail("<o2@shop>").as_bytes())
    assert sorted(file.name for file in tmp_path.iterdir()) == ["o1@shop.eml", "o2@shop.eml"]
    assert deliveries(tmp_path / "o1@shop.eml") == 3
    assert (tmp_path / "o1@shop.eml").read_text().endswith("Thank you.\n")


@pytest.mark.parametrize("id", ["<../../etc/passwd>", "<.hidden>", "", "<a b>", f"<{'x' * 300}>"])
def test_an_id_that_is_no_name_for_a_file_gets_another(tmp_path: Path, id: str) -> None:
    inside = tmp_path / "mails"
    assert [Mailbox(inside).keep(mail(id).as_bytes()) for _ in range(2)] == [1, 2]
    (file,) = inside.iterdir()
    assert file.suffix == ".eml"
    assert [each.name for each in tmp_path.iterdir()] == ["mails"]


def test_a_directory_has_so_many_mails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mailbox, "MAILS_MAX", 2)
    box = Mailbox(tmp_path)
    for id in ("<a@s>", "<b@s>", "<a@s>"):
        box.keep(mail(id).as_bytes())
    with pytest.raises(Full, match="has 2 mails"):
        box.keep(mail("<c@s>").as_bytes())


async def test_a_mail_has_so_many_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "MAIL_BYTES_MAX", 1000)
    async with await server.smtp_server(Mailbox(tmp_path), "127.0.0.1", 0) as sink:
        port = sink.sockets[0].getsockname()[1]
        with pytest.raises(aiosmtplib.SMTPResponseException, match="size"):
            await aiosmtplib.send(mail("<o1@shop>", "x" * 1000), hostname="127.0.0.1", port=port)
    assert not Mailbox(tmp_path).names


async def test_over_smtp(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mailbox, "MAILS_MAX", 1)
    async with await server.smtp_server(Mailbox(tmp_path), "127.0.0.1", 0) as sink:
        port = sink.sockets[0].getsockname()[1]
        for _ in range(2):
            await aiosmtplib.send(mail("<o1@shop>"), hostname="127.0.0.1", port=port)
        with pytest.raises(aiosmtplib.SMTPDataError, match="not kept"):
            await aiosmtplib.send(mail("<o2@shop>"), hostname="127.0.0.1", port=port)
    assert deliveries(tmp_path / "o1@shop.eml") == 2
