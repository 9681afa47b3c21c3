"""Remove metadata from images before they are published. Decoding blocks, so use a thread."""

import io
from contextlib import suppress
from typing import Any

from PIL import ExifTags, Image, ImageOps, ImageSequence

from dynamo_shop.domain.errors import InvalidArgument

PIXELS_MAX = 64_000_000
"""Of all frames together. Decoding takes up to four bytes for each."""
SIDE_PIXELS_MAX = 2560
QUALITY = 90
THUMBNAIL_PIXELS, THUMBNAIL_QUALITY = 640, 80

_FORMATS = ("JPEG", "PNG", "GIF", "WEBP", "AVIF")
_DECODING_ERRORS = (OSError, SyntaxError, ValueError, EOFError, RuntimeError)


def prepare_photo(data: bytes) -> bytes:
    """Return the image upright, scaled to fit SIDE_PIXELS_MAX, and without metadata.

    The format, colour profile, transparency and animation stay. Raises InvalidArgument.
    """
    too_large = f"this image has over {PIXELS_MAX // 10**6} megapixels; scale it down"
    try:
        with Image.open(io.BytesIO(data), formats=_FORMATS) as image:
            # A phone's JPEG (MPO) can have further frames, such as a depth map.
            format = "JPEG" if image.format == "MPO" else str(image.format)
            count = 1 if format == "JPEG" else getattr(image, "n_frames", 1)
            if image.width * image.height * count > PIXELS_MAX:
                raise InvalidArgument("data", too_large)
            return _encode(image, format, is_animated=count > 1)
    except Image.DecompressionBombError:
        raise InvalidArgument("data", too_large) from None
    except InvalidArgument:
        raise
    except _DECODING_ERRORS:
        message = "this file is not a complete JPEG, PNG, GIF, WebP or AVIF image; choose another"
        raise InvalidArgument("data", message) from None


def remove_location(data: bytes) -> bytes:
    """Like `prepare_photo` if the file is an image with coordinates; otherwise return it as is."""
    try:
        with Image.open(io.BytesIO(data), formats=_FORMATS) as image:
            if image.format == "PNG" and image.width * image.height > PIXELS_MAX:
                exif = Image.Image.getexif(image)  # PNG's own method decodes the pixels
            else:
                exif = image.getexif()
            is_located = ExifTags.IFD.GPSInfo in exif or b"GPSL" in image.info.get("xmp", b"")
    except Image.DecompressionBombError:
        is_located = True  # unknown, so it is refused for its size
    except _DECODING_ERRORS:
        return data
    return prepare_photo(data) if is_located else data


def draw_thumbnail(data: bytes) -> bytes:
    """Return the first frame as a small WebP image, or `data` if that is smaller or unreadable."""
    errors = Image.DecompressionBombError, *_DECODING_ERRORS
    with suppress(*errors), Image.open(io.BytesIO(data), formats=_FORMATS) as image:
        if image.width * image.height <= PIXELS_MAX:
            profile = image.info.get("icc_profile") if image.mode.startswith("RGB") else None
            image.draft(None, (THUMBNAIL_PIXELS, THUMBNAIL_PIXELS))
            small = ImageOps.exif_transpose(image)
            small = small.convert("RGBA" if small.has_transparency_data else "RGB")
            small.thumbnail((THUMBNAIL_PIXELS, THUMBNAIL_PIXELS))
            small.info, output = {}, io.BytesIO()
            small.save(output, "WEBP", quality=THUMBNAIL_QUALITY, icc_profile=profile or b"")
            return min(data, output.getvalue(), key=len)
    return data


def _encode(image: Image.Image, format: str, is_animated: bool) -> bytes:
    options: dict[str, Any] = {k: image.info[k] for k in ("icc_profile", "loop") if k in image.info}
    frames, durations = [], []
    for frame in ImageSequence.Iterator(image) if is_animated else [image]:
        frame = frame.convert("RGBA") if is_animated else frame
        frame.thumbnail((SIDE_PIXELS_MAX, SIDE_PIXELS_MAX))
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
