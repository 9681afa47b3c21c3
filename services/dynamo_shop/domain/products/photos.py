"""Remove metadata from images before they are published.

Decoding blocks and takes much memory, so callers use the one thread of `offload.run_aside`.
"""

import io
import re
from contextlib import suppress
from math import ceil
from typing import Any

from PIL import ExifTags, Image, ImageOps, ImageSequence

from dynamo_shop.domain.errors import InvalidArgument

PIXELS_MAX = 64_000_000
"""Of a still JPEG, PNG or GIF image. Decoding takes up to four bytes for each."""
FRAMES_MAX, SCANS_MAX = 500, 30
"""Of an animation; of a progressive JPEG image, which usually has ten."""
SIDE_PIXELS_MAX = 2560
QUALITY = 90
THUMBNAIL_PIXELS, THUMBNAIL_QUALITY = 640, 80

_FORMATS = ("JPEG", "PNG", "GIF", "WEBP", "AVIF")
_DECODING_ERRORS = (OSError, SyntaxError, ValueError, EOFError, RuntimeError)
_COSTLY_DIVISOR = 2.5
"""WebP, AVIF and animations need several copies of their pixels, so they may have fewer."""
_DECODED_SIDE_PIXELS = 65_535
_STRIP_PIXELS = 1 << 20
_SCAN_START = re.compile(rb"\xff\xda\x00(?:\x08\x01|\x0a\x02|\x0c\x03|\x0e\x04)")


def prepare_photo(data: bytes) -> bytes:
    """Return the image upright, scaled to fit SIDE_PIXELS_MAX, and without metadata.

    The format, colour profile, transparency and animation stay. Raises InvalidArgument.
    """
    try:
        with Image.open(io.BytesIO(data), formats=_FORMATS) as image:
            # A phone's JPEG (MPO) can have further frames, such as a depth map.
            format = "JPEG" if image.format == "MPO" else str(image.format)
            count = 1 if format == "JPEG" else _count_frames(image, data)
            _check_size(image, data, count)
            return _encode(image, data, format, count)
    except Image.DecompressionBombError:
        raise _build_size_error(PIXELS_MAX) from None
    except InvalidArgument:
        raise
    except _DECODING_ERRORS:
        message = "this file is not a complete JPEG, PNG, GIF, WebP or AVIF image; choose another"
        raise InvalidArgument("data", message) from None


def remove_location(data: bytes) -> bytes:
    """Like `prepare_photo` if the file is an image with coordinates; otherwise return it as is."""
    try:
        with Image.open(io.BytesIO(data), formats=_FORMATS) as image:
            is_huge = image.width * image.height > PIXELS_MAX or image.height > _DECODED_SIDE_PIXELS
            is_unread = is_huge and image.format == "PNG"  # PNG's own method decodes the pixels
            exif = Image.Image.getexif(image) if is_unread else image.getexif()
            is_located = ExifTags.IFD.GPSInfo in exif or b"GPSL" in image.info.get("xmp", b"")
    except Image.DecompressionBombError:
        is_located = True  # unknown, so it is refused for its size
    except _DECODING_ERRORS:
        return data
    return prepare_photo(data) if is_located else data


def draw_thumbnail(data: bytes) -> bytes:
    """Return the first frame as a small WebP image, or `data` if that is smaller or unreadable."""
    errors = Image.DecompressionBombError, InvalidArgument, *_DECODING_ERRORS
    with suppress(*errors), Image.open(io.BytesIO(data), formats=_FORMATS) as image:
        _check_size(image, data, 1)
        profile = image.info.get("icc_profile") if image.mode.startswith("RGB") else None
        mode = "RGBA" if image.has_transparency_data else "RGB"
        small = ImageOps.exif_transpose(_shrink(image, THUMBNAIL_PIXELS, mode))
        small.info, output = {}, io.BytesIO()
        small.save(output, "WEBP", quality=THUMBNAIL_QUALITY, icc_profile=profile or b"")
        return min(data, output.getvalue(), key=len)
    return data


def _count_frames(image: Image.Image, data: bytes) -> int:
    """Pillow walks all of a GIF's frames. Each starts with two bytes that are rare elsewhere."""
    if image.format == "GIF" and (estimate := data.count(b"\0,")) > 40 * FRAMES_MAX:
        return estimate
    return getattr(image, "n_frames", 1)


def _check_size(image: Image.Image, data: bytes, frames: int) -> None:
    """Raise InvalidArgument if decoding would take too much memory or time."""
    is_costly = frames > 1 or image.format in ("WEBP", "AVIF")
    limit = int(PIXELS_MAX / _COSTLY_DIVISOR) if is_costly else PIXELS_MAX
    if image.width * image.height * frames > limit:
        raise _build_size_error(limit)
    if max(image.size) > _DECODED_SIDE_PIXELS:
        problem = f"this image is over {_DECODED_SIDE_PIXELS:,} pixels long; scale it down"
        raise InvalidArgument("data", problem)
    if frames > FRAMES_MAX:
        raise InvalidArgument("data", f"this animation has over {FRAMES_MAX} frames; shorten it")
    if image.info.get("progressive") and len(_SCAN_START.findall(data)) > SCANS_MAX:
        raise InvalidArgument("data", f"this JPEG file has over {SCANS_MAX} scans; save it again")


def _build_size_error(pixels: int) -> InvalidArgument:
    problem = f"this image has over {pixels // 10**6} megapixels"
    return InvalidArgument("data", f"{problem}, counting all frames; scale it down")


def _shrink(image: Image.Image, side_pixels: int, mode: str) -> Image.Image:
    """Fit the image into a square, perhaps in place. A large one is never copied whole."""
    scale = max(image.size) / side_pixels
    image.draft(None, (ceil(image.width / scale), ceil(image.height / scale)))
    image.load()
    factor = max(image.size) // side_pixels
    if factor > 1 and mode in ("RGB", "RGBA", "L", "LA", "CMYK"):
        small = Image.new(mode, (ceil(image.width / factor), ceil(image.height / factor)))
        rows = factor * ceil(_STRIP_PIXELS / image.width / factor)
        for top in range(0, image.height, rows):
            strip = image.crop((0, top, image.width, min(top + rows, image.height))).convert(mode)
            small.paste(strip.reduce(factor), (0, top // factor))
            small.info = strip.info
    else:
        small = image if image.mode == mode else image.convert(mode)
    small.thumbnail((side_pixels, side_pixels))
    if small is not image and (orientation := image.getexif().get(ExifTags.Base.Orientation)):
        small.getexif()[ExifTags.Base.Orientation] = orientation
    return small


def _encode(image: Image.Image, data: bytes, format: str, count: int) -> bytes:
    options: dict[str, Any] = {k: image.info[k] for k in ("icc_profile", "loop") if k in image.info}
    frames, durations, is_animated = [], [], count > 1
    for frame in ImageSequence.Iterator(image) if is_animated else [image]:
        if is_animated:
            _check_size(frame, data, count)  # a GIF's later frame may be larger
            frame = frame.convert("RGBA")
        frame = _shrink(frame, SIDE_PIXELS_MAX, frame.mode)
        upright = ImageOps.exif_transpose(frame)
        durations.append(upright.info.get("duration", 0))
        upright.info = {k: value for k, value in upright.info.items() if k == "transparency"}
        frames.append(upright)
    if is_animated:
        options |= {"save_all": True, "append_images": frames[1:], "duration": durations}
        if format == "GIF":
            options["disposal"] = 2  # each frame is complete, and replaces the previous one
    output = io.BytesIO()
    frames[0].save(output, format, quality=QUALITY, speed=10, **options)
    return output.getvalue()
