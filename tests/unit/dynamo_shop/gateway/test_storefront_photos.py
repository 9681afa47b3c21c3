"""Published photos carry no location, and still look as they did."""

import base64
import io
from pathlib import Path
from typing import Any

import pytest
from PIL import ExifTags, Image
from shop.pages import Shopper, running_storefront

from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.products import photos
from dynamo_shop.domain.products.photos import SIDE_PIXELS_MAX, prepare_photo, remove_location


def encode(image: Image.Image, format: str, **options: Any) -> bytes:
    output = io.BytesIO()
    image.save(output, format, **options)
    return output.getvalue()


def decode(data: bytes) -> Any:
    return Image.open(io.BytesIO(data))


def take_photo(format: str = "JPEG", **options: Any) -> bytes:
    """Return a photo stored on its side. Upright, it is 16 by 32, and white at the top."""
    image, exif = Image.new("RGB", (32, 16)), Image.Exif()
    image.paste("white", (0, 0, 16, 16))
    exif[ExifTags.Base.Orientation] = 6
    exif[ExifTags.IFD.GPSInfo] = {ExifTags.GPS.GPSMapDatum: "secret"}
    return encode(image, format, exif=exif, xmp=b"<x>secret</x>", comment=b"secret", **options)


@pytest.mark.parametrize("format", ["JPEG", "MPO", "PNG", "WEBP", "AVIF"])
def test_a_photo_is_upright_and_without_metadata(format: str) -> None:
    more = {"save_all": True, "append_images": [Image.new("RGB", (8, 8))]}
    data = take_photo(format, **(more if format == "MPO" else {}))
    assert b"secret" in data
    cleaned = prepare_photo(data)
    image = decode(cleaned)
    assert (image.format, image.size) == (format.replace("MPO", "JPEG"), (16, 32))
    assert [image.convert("L").getpixel((8, y)) > 127 for y in (4, 28)] == [True, False]
    assert b"secret" not in cleaned
    assert not image.getexif()
    assert remove_location(data) == cleaned == remove_location(cleaned)


@pytest.mark.parametrize("format", ["GIF", "PNG", "WEBP"])
def test_animation_and_transparency_stay(format: str) -> None:
    first, second = Image.new("RGBA", (8, 8), "red"), Image.new("RGBA", (8, 8), "blue")
    first.putpixel((0, 0), (0, 0, 0, 0))
    data = encode(first, format, save_all=True, append_images=[second], duration=[50, 200])
    for file in (encode(first, format), data):
        image = decode(prepare_photo(file))
        assert image.convert("RGBA").getpixel((0, 0))[3] == 0
    image.seek(1)
    image.load()
    assert (image.n_frames, image.info["duration"]) == (2, 200)


def test_a_large_image_is_scaled_and_a_huge_one_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    data = encode(Image.new("RGB", (2 * SIDE_PIXELS_MAX, 8)), "JPEG", icc_profile=b"profile")
    image = decode(prepare_photo(data))
    assert (image.size, image.info["icc_profile"]) == ((SIDE_PIXELS_MAX, 4), b"profile")
    monkeypatch.setattr("dynamo_shop.domain.products.photos.PIXELS_MAX", 1000)
    with pytest.raises(InvalidArgument, match="megapixels"):
        prepare_photo(data)


def test_an_image_that_is_scaled_in_strips_stays_upright(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(photos, "SIDE_PIXELS_MAX", 8)
    monkeypatch.setattr(photos, "_STRIP_PIXELS", 64)
    for format in ("JPEG", "PNG", "WEBP"):
        image = decode(prepare_photo(take_photo(format))).convert("L")
        assert image.size == (4, 8)
        assert [image.getpixel((x, y)) > 127 for x in (0, 3) for y in (1, 6)] == [True, False] * 2


def test_an_image_that_is_costly_to_decode_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(photos, "PIXELS_MAX", 100_000)
    monkeypatch.setattr(photos, "FRAMES_MAX", 2)
    first, *more = (Image.new("L", (8, 8), shade) for shade in range(3))
    progressive = encode(first, "JPEG", progressive=True)
    last_scan = progressive[progressive.rindex(b"\xff\xda") : -2]
    for data, problem in [
        (encode(first, "GIF", save_all=True, append_images=more), "frames"),
        (encode(Image.new("RGB", (300, 300)), "WEBP"), "megapixels"),
        (encode(Image.new("1", (1, 70_000)), "PNG"), "pixels long"),
        (progressive[:-2] + last_scan * 30 + progressive[-2:], "scans"),
    ]:
        with pytest.raises(InvalidArgument, match=problem):
            prepare_photo(data)
    assert decode(prepare_photo(progressive)).size == (8, 8)


@pytest.mark.slow
async def test_the_editor_and_the_api_publish_no_location(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        sam, api = await Shopper(web).register("sam", "staff"), await web.sign_up("al", "staff")
        await sam.open("/staff/products/mug/edit")
        page = await sam.upload("/edit", {"photo": take_photo()})
        (source,) = [attrs["src"] for _, attrs in page.tags if attrs.get("alt") == "Photo 1"]
        media = await api.ok(
            "POST", "/api/admin/media", data=base64.b64encode(take_photo()).decode()
        )
        assert source == f"/media/{media['media_id']}/thumbnail"
        original = await sam.client.get(source.removesuffix("/thumbnail"))
        assert original.content == prepare_photo(take_photo())
