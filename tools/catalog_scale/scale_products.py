"""A synthetic product file. Its words follow Zipf's law, and a fifth of its rows are variants."""

import csv
from itertools import accumulate, product
from pathlib import Path
from random import Random

WORDS = ["".join(each) for each in product("bdfgklmnprst", "aeiou", "bdfgklmnprst", "aiou", "kmx")]
SHORT = {number: number % 3 for number in range(15, 1000, 100)}
"""The stock of the ten products that are low or sold out, at any size."""
_WEIGHTS = list(accumulate(1 / rank for rank in range(1, len(WORDS) + 1)))
_COLORS = ("red", "green", "blue", "black")
_HEADER = "sku,name,description,price,stock,category,brand,color,group id"


def choose_last(products: int) -> int:
    """Return the number of a late product that is in stock and has no variants."""
    return products // 20 * 20 - 1


def write_products(file: Path, numbers: range) -> None:
    rng = Random(numbers.start)
    with file.open("w", newline="") as stream:
        writer = csv.writer(stream)
        writer.writerow(_HEADER.split(","))
        for number in numbers:
            words = rng.choices(WORDS, cum_weights=_WEIGHTS, k=23)
            writer.writerow(
                [
                    f"p{number}",
                    f"Model{number} {' '.join(words[:3])}",
                    " ".join(words[3:]),
                    f"{rng.randint(5, 90)}.99",
                    SHORT.get(number, rng.randint(20, 500)),
                    f"category{number // 4 % 40}",
                    f"brand{number // 4 % 499}",
                    _COLORS[number % 4],
                    f"g{number // 4}" if number % 20 < 4 else "",
                ]
            )
