"""Fetches and parses a node's /metrics and /health pages."""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import closing
from http import HTTPStatus

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

TIMEOUT_S = 2.0


async def fetch_page(
    host: str, port: int, path: str, tls: ssl.SSLContext | None = None
) -> str | None:
    """Return the response body, or None on any error or a status other than 200."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, port, ssl=tls)
            with closing(writer):
                writer.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
                answer = (await reader.read()).decode()
    except OSError, TimeoutError:
        return None
    head, _, body = answer.partition("\r\n\r\n")
    return body if f" {HTTPStatus.OK.value} " in head.partition("\r\n")[0] else None


def parse_samples(text: str, keep_line: Callable[[str], bool]) -> list[Sample]:
    """Parse the selected lines of a metrics page.

    A page has thousands of histogram buckets; parsing them all would disturb a measurement.
    """
    selected = "\n".join(filter(keep_line, text.splitlines()))
    families = text_string_to_metric_families(selected)
    return [sample for family in families for sample in family.samples]


def parse_values(text: str) -> dict[str, float]:
    """Return the store's samples, except histogram buckets, by `name{label="value",...}`."""
    values = {}
    samples = parse_samples(
        text, lambda line: line.startswith("dynamo_") and "_bucket{" not in line
    )
    for sample in samples:
        labels = ",".join(f'{name}="{value}"' for name, value in sorted(sample.labels.items()))
        values[f"{sample.name}{{{labels}}}" if labels else sample.name] = sample.value
    return values
