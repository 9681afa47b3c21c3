"""Item-to-item cosine similarity (Linden, Smith, York: Amazon.com Recommendations, 2003).

    similarity(a, b) = baskets with both / sqrt(baskets with a x baskets with b)

The denominator keeps universally popular products from dominating.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator

import numpy as np
from scipy.sparse import csr_array

SUPPORT_MIN = 2
"""Baskets that a pair must share. Raising it gives less noise and fewer recommendations."""
RELATED_MAX = 50
"""Related products kept per product."""


def related_products(baskets: Iterable[Collection[str]]) -> Iterator[tuple[str, list[str]]]:
    """Yield (product, related products, best first) for each product that has any."""
    rows = [sorted(set(basket)) for basket in baskets]
    counts = Counter(product for basket in rows for product in basket)
    names = sorted(counts)
    index = {name: number for number, name in enumerate(names)}
    columns = np.fromiter((index[name] for basket in rows for name in basket), np.int32)
    starts = np.cumsum([0, *(len(basket) for basket in rows)])
    bought = csr_array(
        (np.ones(len(columns), np.float32), columns, starts), (len(rows), len(names))
    )
    together = csr_array(bought.T @ bought)
    sizes = np.sqrt(np.array([counts[name] for name in names], np.float32))
    for number, name in enumerate(names):
        row = slice(together.indptr[number], together.indptr[number + 1])
        others, support = together.indices[row], together.data[row]
        eligible = (others != number) & (support >= SUPPORT_MIN)
        others, similarity = others[eligible], support[eligible] / sizes[others[eligible]]
        # Break ties by name, so that the result is deterministic.
        best = np.lexsort((others, -similarity))[:RELATED_MAX]
        if len(best):
            yield name, [names[other] for other in others[best]]
