"""The Django benchmark's visitor notices failed pages."""

import asyncio

import pytest

from dynamo_bench.performance.other_stores.django_site.visitor import (
    PAGES_PER_ADD,
    FailedPage,
    Visitor,
)


@pytest.mark.parametrize(
    ("status", "good_pages", "kind"),
    [(500, 0, "status 500"), (200, PAGES_PER_ADD, "wrong content")],
)
async def test_an_error_or_a_lost_cart_fails_the_page(
    status: int, good_pages: int, kind: str
) -> None:
    async def show_empty_cart(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        path = (await reader.readuntil(b"\r\n\r\n")).split()[1]
        writer.write(b"HTTP/1.0 %d\r\n\r\n%s 0" % (status, path.split(b"/")[-1]))
        writer.close()

    async with await asyncio.start_server(show_empty_cart, "127.0.0.1", 0) as server:
        visitor = Visitor(server.sockets[0].getsockname()[1], seed=0)
        for _ in range(good_pages):
            await visitor.request_page()
        with pytest.raises(FailedPage) as failure:
            await visitor.request_page()
    assert failure.value.kind == kind
