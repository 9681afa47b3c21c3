"""Review validation, encoding and aggregation."""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from operator import mul
from typing import Any, NamedTuple

from dynamo_protos.shop import review_pb2
from dynamo_shop.domain.errors import InvalidArgument, MalformedRecord
from dynamo_shop.domain.ids import check_id

STARS = range(1, 6)
TEXT_CHARS_MAX = 4_000
TITLE_CHARS_MAX = 200

_FORMAT = 1


class Review(NamedTuple):
    """The fields of the protobuf message."""

    product_id: str
    user_id: str
    stars: int
    title: str
    text: str
    author: str
    verified_purchase: bool = False
    hidden: bool = False
    written_ms: int = 0

    @property
    def position(self) -> tuple[int, str]:
        """The key by which reviews are listed, in descending order. It is a public page token,
        so it must not reveal the user id."""
        return self.written_ms, hashlib.sha256(self.user_id.encode()).hexdigest()[:12]

    @property
    def is_withdrawn(self) -> bool:
        return not self.stars

    def withdraw(self) -> Review:
        """Return what remains of a hidden review after its author deletes it."""
        return Review(self.product_id, self.user_id, 0, "", "", "", hidden=True)

    def revise(self, stored: Review | None) -> Review:
        """Return what replaces `stored`. An edit undoes neither moderation nor verification."""
        if stored is None:
            return self
        is_repeat = self[:6] == stored[:6]
        return self._replace(
            verified_purchase=self.verified_purchase or stored.verified_purchase,
            hidden=stored.hidden,
            written_ms=stored.written_ms if is_repeat else self.written_ms,
        )


class VariantSummary(NamedTuple):
    """A variant's part of its group's summary."""

    histogram: list[int]
    newest: list[tuple[int, str]]
    """The time and user of its newest visible reviews."""
    hidden: Sequence[tuple[int, str]] = ()
    """The same of its newest hidden ones."""


class PageQuery(NamedTuple):
    """The first `size` reviews after a position."""

    after: tuple[int, str] | None
    size: int
    include_hidden: bool

    def select(self, reviews: Iterable[Review]) -> list[Review]:
        rest = (
            each
            for each in reviews
            if (self.include_hidden or not each.hidden)
            and (self.after is None or each.position < self.after)
        )
        return sorted(rest, key=lambda each: each.position, reverse=True)[: self.size]


def sort_reviews(stored: Iterable[Review]) -> list[Review]:
    """Return the reviews that are not withdrawn, newest first."""
    kept = (review for review in stored if not review.is_withdrawn)
    return sorted(kept, key=lambda review: review.position, reverse=True)


def summarize_variant(stored: Iterable[Review], newest: int) -> VariantSummary:
    reviews = sort_reviews(stored)
    visible = [each for each in reviews if not each.hidden]
    stars = [each.stars for each in visible]
    named = [(each.written_ms, each.user_id) for each in visible[:newest]]
    hidden = [(each.written_ms, each.user_id) for each in reviews if each.hidden]
    return VariantSummary([*map(stars.count, STARS)], named, hidden[:newest])


def plan_page(
    group: Mapping[str, VariantSummary], page: PageQuery, newest: int
) -> tuple[list[Review], set[str]]:
    """Return the reviews to read by key, without their content, and the variants to read whole.

    A variant is read whole only if all `newest` reviews that it names precede the page's end.
    """
    lists = [
        [Review(id, user_id, 0, "", "", "", hidden=hidden, written_ms=ms) for ms, user_id in names]
        for id, variant in group.items()
        for hidden, names in ((False, variant.newest), (True, variant.hidden))
        if page.include_hidden or not hidden
    ]
    named = page.select(review for each in lists for review in each)
    end = named[-1].position if len(named) == page.size else (0, "")
    whole = {
        each[0].product_id for each in lists if len(each) >= newest and each[-1].position > end
    }
    return [each for each in named if each.product_id not in whole], whole


def parse_review(proto: review_pb2.Review) -> Review:
    """Validate the fields that a customer sets. Raises InvalidArgument."""
    check_id("review.product_id", proto.product_id)
    check_id("review.user_id", proto.user_id)
    if proto.stars not in STARS:
        raise InvalidArgument("review.stars", f"stars {proto.stars} is not within 1 to 5")
    limits = {"title": TITLE_CHARS_MAX, "text": TEXT_CHARS_MAX, "author": TITLE_CHARS_MAX}
    for field, limit in limits.items():
        if (length := len(getattr(proto, field))) > limit:
            message = f"{field} has {length:,} characters; use at most {limit:,}"
            raise InvalidArgument(f"review.{field}", message)
    texts = (getattr(proto, field).strip() for field in limits)
    return Review(proto.product_id, proto.user_id, proto.stars, *texts)


def build_rating(product_id: str, histogram: Sequence[int]) -> review_pb2.Rating:
    count, stars = sum(histogram), sum(map(mul, STARS, histogram, strict=False))
    return review_pb2.Rating(
        product_id=product_id,
        count=count,
        average=stars / count if count else 0,
        histogram=histogram,
    )


def to_proto(review: Review) -> review_pb2.Review:
    return review_pb2.Review(**review._asdict())


def as_value(review: Review) -> list[Any]:
    return [_FORMAT, *review]


def from_value(value: Any) -> Review:
    match value:
        case [format, *fields] if format == _FORMAT and len(fields) == len(Review._fields):
            return Review(*fields)
    raise MalformedRecord("review")
