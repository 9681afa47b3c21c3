"""Content-addressed media."""

import hashlib
import io
from collections.abc import AsyncIterator
from typing import Any

import pytest
from PIL import Image
from shop.catalog import refusal
from shop.server import running_shop

from dynamo_protos.shop import media_pb2 as pb
from dynamo_protos.shop import media_pb2_grpc
from dynamo_shop.services.media.servicer import CHUNK_BYTES_MAX, CHUNKS_MAX

PNG = b"\x89PNG\r\n\x1a\n" + bytes(range(200))


@pytest.fixture
async def shop() -> AsyncIterator[Any]:
    shop: Any
    async with running_shop(names=["media"]) as shop:
        shop.media = media_pb2_grpc.MediaServiceStub(shop.channel)
        yield shop


async def upload(shop: Any, *chunks: bytes) -> Any:
    ids = [(await shop.media.PutChunk(pb.PutChunkRequest(data=each))).chunk_id for each in chunks]
    return await shop.media.PutMedia(pb.PutMediaRequest(chunk_ids=ids))


async def test_a_file_is_named_by_its_digest_however_it_is_split(shop: Any) -> None:
    media = await upload(shop, PNG)
    assert media == await upload(shop, PNG[:3], PNG[3:100], PNG[100:])
    assert (media.media_id, media.content_type) == (hashlib.sha256(PNG).hexdigest(), "image/png")
    for offset, end in [(0, 3), (3, 100), (99, 100), (150, 208), (208, 208)]:
        request = pb.ReadMediaRequest(media_id=media.media_id, offset=offset)
        assert (await shop.media.ReadMedia(request)).data == PNG[offset:end]


async def test_a_damaged_chunk_is_not_served(shop: Any) -> None:
    media_id = (await upload(shop, PNG)).media_id
    await shop.tables.table("shop_media_chunk").put(media_id, b"damaged")
    read = shop.media.ReadMedia(pb.ReadMediaRequest(media_id=media_id))
    assert (await refusal(read)).code == "DATA_LOSS"


async def test_unsafe_and_oversized_files_are_refused(shop: Any) -> None:
    for data in (b"<svg onload='x()'/>", b"<html>", b"", PNG.ljust(CHUNK_BYTES_MAX + 1)):
        assert (await refusal(upload(shop, data))).field == "data"
    known = hashlib.sha256(b"<html>").hexdigest()
    for ids in ([], ["0" * 64], [known] * (CHUNKS_MAX + 1)):
        put = shop.media.PutMedia(pb.PutMediaRequest(chunk_ids=ids))
        assert (await refusal(put)).field == "chunk_ids"
    assert not shop.tables.dump()["shop_media"]


async def test_a_thumbnail_is_drawn_once(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    async def find_thumbnail(media: Any) -> Any:
        request = pb.GetMediaRequest(media_id=media.media_id)
        return await shop.media.GetThumbnail(request, timeout=30)

    photo, exif = io.BytesIO(), Image.Exif()
    exif[0x0112] = 6  # taken with the camera on its side
    Image.linear_gradient("L").resize((1600, 1200)).save(photo, "JPEG", exif=exif)
    media, limit = await upload(shop, photo.getvalue()), "PENDING_THUMBNAILS_MAX"
    with monkeypatch.context() as patch:
        patch.setattr(f"dynamo_shop.services.media.servicer.{limit}", 0)
        waiting = await find_thumbnail(media)
        assert (waiting.media_id, waiting.is_provisional) == (media.media_id, True)
    small = await find_thumbnail(media)
    data = (await shop.media.ReadMedia(pb.ReadMediaRequest(media_id=small.media_id))).data
    assert Image.open(io.BytesIO(data)).size == (480, 640)
    unreadable = await upload(shop, PNG)
    assert await find_thumbnail(unreadable) == unreadable
    monkeypatch.setattr(f"dynamo_shop.services.media.servicer.{limit}", 0)
    assert await find_thumbnail(media) == small
