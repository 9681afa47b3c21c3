"""Format sizes, durations and counts for people."""

from math import floor, isfinite, isnan, log10

_BYTE_UNITS = ("KiB", "MiB", "GiB", "TiB")
_TIME_UNITS = (("days", 86_400), ("h", 3600), ("min", 60))


def format_bytes(count: float) -> str:
    """Return text such as `512 B` or `1.5 GiB`."""
    unit = "B"
    for larger in _BYTE_UNITS:
        if count >= 1024:
            count, unit = count / 1024, larger
    return f"{count:.1f} {unit}" if unit != "B" and count < 100 else f"{count:.0f} {unit}"


def format_elapsed(seconds: float) -> str:
    """Round down to the largest unit of which there are two: `90 s`, `5 min`, `3 days`."""
    for unit, length_s in _TIME_UNITS:
        if seconds >= 2 * length_s:
            return f"{int(seconds // length_s):,} {unit}"
    return f"{int(seconds)} s"


def format_count(count: int, noun: str) -> str:
    """Return text such as `1 hint` or `1,200 hints`."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def format_decimal(value: float, digits: int = 3) -> str:
    """Round the fraction to `digits` significant digits, without an exponent: `1,662`, `0.0241`."""
    if not value or not isfinite(value):
        return f"{value:g}"
    decimals = max(0, digits - 1 - floor(log10(abs(value))))
    text = f"{value:,.{decimals}f}"
    return text.rstrip("0").removesuffix(".") if decimals else text


def format_percentage(share: float, decimals: int = 0) -> str:
    """Return text such as `2.5%`, with more decimals if it would wrongly read 0 % or 100 %."""
    percent = round(100 * share, 9)
    while 0 < percent < 100 and round(percent, decimals) in (0, 100):
        decimals += 1
    return "-" if isnan(share) else f"{percent:.{decimals}f}%"
