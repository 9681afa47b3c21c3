"""What one-way delays are like: the published fits, and files of the same form.

    w:                                      a write on its way to a replica
      - {share: 0.38, pareto: [1.05, 1.51]}     at least 1.05 ms, with the shape 1.51
      - {share: 0.62, exponential: 0.183}       at a rate per ms: 1/0.183 ms in the mean
    a: [0.21, 0.24, 0.3]                    its acknowledgement on the way back: samples, in ms
    r: …                                    a read on its way there
    s: …                                    the answer on its way back
    remote_ms: 75                           all replicas but one are so much farther, each way

What a file does not say of a, r and s is as the one before: with `w` alone all four are alike.
Numbers only; `dynamo_bench.tuning.pbs.wars` draws from them.
"""

from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

from dynamo.inputs.errors import InputError
from dynamo.inputs.yaml_files import read_yaml

PUBLISHED = ("lnkd-ssd", "lnkd-disk", "ymmr", "wan")
WAYS = ("w", "a", "r", "s")
SHARES_DIFFER = 0.001
"""From 1, all shares together: published ones are rounded."""


class BadFit(ValueError):
    """A file that says no delays; the message says where and why."""


class Pareto(NamedTuple):
    """Never below the least, and the larger the shape the fewer far above it."""

    share: float
    least_ms: float
    shape: float


class Exponential(NamedTuple):
    """At a rate per ms: the mean is 1 / rate."""

    share: float
    rate: float


class Mixture(NamedTuple):
    """Each delay is of one of the parts, drawn by their shares."""

    parts: tuple[Pareto | Exponential, ...]


class Samples(NamedTuple):
    """Delays that were measured; each is as likely as the others."""

    ms: tuple[float, ...]


class Buckets(NamedTuple):
    """What a histogram knows of delays that were measured: even between two bounds."""

    bounds_ms: tuple[float, ...]
    """The upper ones, ascending; the first bucket begins at 0."""
    counts: tuple[float, ...]


Delays: TypeAlias = Mixture | Samples | Buckets


class Fit(NamedTuple):
    """The one-way delays of the model, by the paper's letters."""

    w: Delays
    a: Delays
    r: Delays
    s: Delays
    remote_ms: float = 0.0
    """How much farther, one way, all replicas are but the one beside whoever asks."""


def fit_called(name: str) -> Fit:
    """A published fit by its name, or that of a file. Raises BadFit, also if it cannot be read."""
    file = Path(__file__).with_name(f"{name}.yml") if name in PUBLISHED else Path(name)
    try:
        told = read_yaml(file)
    except OSError as error:
        known = ", ".join(PUBLISHED)
        raise BadFit(f"{name} is none of {known}, and no file: {error.strerror}") from error
    except InputError as error:
        raise BadFit(str(error)) from error
    return fit_of(told)


def fit_of(told: object) -> Fit:
    """What a file says. Raises BadFit."""
    if not isinstance(told, dict) or "w" not in told:
        raise BadFit("a fit is a map of w and, if they differ, a, r, s and remote_ms")
    if unknown := [str(name) for name in told if name not in (*WAYS, "remote_ms")]:
        raise BadFit(f"nothing is called {', '.join(unknown)} in a fit")
    w = _delays("w", told["w"])
    a = _delays("a", told["a"]) if "a" in told else w
    r = _delays("r", told["r"]) if "r" in told else a
    s = _delays("s", told["s"]) if "s" in told else r
    remote_ms = _number("remote_ms", told.get("remote_ms", 0), zero_allowed=True)
    return Fit(w, a, r, s, remote_ms)


def _delays(path: str, told: object) -> Delays:
    if not isinstance(told, list) or not told:
        raise BadFit(f"{path}: a list of delays in ms, or of parts with their shares")
    if not isinstance(told[0], dict):
        return Samples(tuple(_number(path, each, zero_allowed=True) for each in told))
    parts = tuple(_part(f"{path}[{at}]", each) for at, each in enumerate(told))
    shares = sum(part.share for part in parts)
    if abs(shares - 1) > SHARES_DIFFER:
        raise BadFit(f"{path}: the shares are {shares:g} together, not 1")
    return Mixture(parts)


def _part(path: str, told: object) -> Pareto | Exponential:
    match told:
        case {"share": share, "pareto": [least_ms, shape], **rest} if not rest:
            return Pareto(*[_number(path, each) for each in (share, least_ms, shape)])
        case {"share": share, "exponential": rate, **rest} if not rest:
            return Exponential(_number(path, share), _number(path, rate))
    raise BadFit(f"{path}: a share with `pareto: [least_ms, shape]` or `exponential: rate`")


def _number(path: str, told: Any, *, zero_allowed: bool = False) -> float:
    if isinstance(told, str):
        raise BadFit(f"{path}: {told!r} is text; write a number without quotes or units")
    is_number = isinstance(told, int | float) and not isinstance(told, bool)
    if is_number and (0 < told < float("inf") or (zero_allowed and told == 0)):
        return float(told)
    raise BadFit(f"{path}: {told!r} is no number above 0")
