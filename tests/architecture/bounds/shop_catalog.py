"""The limits of the catalog's details, search, reviews and media."""

from bounds.bound import Bound

_DETAILS_TEST = "unit/dynamo_shop/services/test_shop_catalog_details.py"

SHOP_CATALOG: tuple[Bound, ...] = (
    Bound(
        "attributes of a product, and products in a batch write",
        (
            "dynamo_shop.services.catalog.logic:ATTRIBUTES_MAX",
            "dynamo_shop.services.catalog.servicer:PUT_BATCH_MAX",
        ),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_DETAILS_TEST}::test_batch_and_attribute_limits",
    ),
    Bound(
        "variants per page",
        ("dynamo_shop.domain.products.groups:VARIANTS_MAX",),
        "the rest are on the next page",
        "",
        f"{_DETAILS_TEST}::test_variants_follow_their_group",
    ),
    Bound(
        "cached products, product lists, reviewed products and media files",
        (
            "dynamo_shop.services.catalog.reader:CACHED_PRODUCTS_MAX",
            "dynamo_shop.services.catalog.reader:CACHED_LISTS_MAX",
            "dynamo_shop.services.review.reader:CACHED_PRODUCTS_MAX",
            "dynamo_shop.services.media.servicer:CACHED_FILES_MAX",
        ),
        "the least recently used is evicted",
        "",
        f"{_DETAILS_TEST}::test_a_stampede_reads_the_store_once_and_the_cache_is_bounded",
    ),
    Bound(
        "thumbnails that wait to be drawn",
        ("dynamo_shop.services.media.servicer:PENDING_THUMBNAILS_MAX",),
        "the original is served, and not cached",
        "",
        "unit/dynamo_shop/services/test_shop_media.py::test_a_thumbnail_is_drawn_once",
    ),
    Bound(
        "response of the catalog's change feed",
        ("dynamo_shop.services.catalog.feed:RESPONSE_BYTES_MAX",),
        "the rest follows in the next response",
        "",
        f"{_DETAILS_TEST}::test_the_feed_delivers_everything_in_bounded_responses",
    ),
    Bound(
        "matches that a search ranks together",
        (
            "dynamo_shop.services.search.windows:WINDOW_MATCHES",
            "dynamo_shop.services.search.signals:SELLERS_MAX",
        ),
        "later pages rank the next best; sales lift only the best sellers into the first window",
        "",
        "unit/dynamo_shop/services/test_shop_search.py::test_a_best_seller_beyond_the_first_window_is_ranked",
    ),
    Bound(
        "windows that one page of a search ranks",
        ("dynamo_shop.services.search.servicer:PAGE_WINDOWS_MAX",),
        "INVALID_ARGUMENT for a deep page whose ranking has expired; the storefront starts over",
        "",
        "unit/dynamo_shop/services/test_shop_search.py::test_a_deep_page_needs_its_ranking",
    ),
    Bound(
        "cached searches, rankings and purchase histories",
        (
            "dynamo_shop.services.search.servicer:CACHED_SEARCHES_MAX",
            "dynamo_shop.services.search.servicer:CACHED_LONG_RANKINGS_MAX",
            "dynamo_shop.services.search.signals:HISTORIES_MAX",
        ),
        "the least recently used is evicted; its next page continues after the last product shown",
        "",
        "unit/dynamo_shop/services/test_shop_search.py::test_pages_neither_repeat_nor_skip",
    ),
    Bound(
        "reviews of a product",
        ("dynamo_shop.services.review.servicer:REVIEWS_MAX",),
        "RESOURCE_EXHAUSTED for a new review; concurrent ones may exceed the limit",
        "",
        "unit/dynamo_shop/services/test_shop_reviews.py::test_bad_reviews_and_the_review_limit",
    ),
    Bound(
        "size and number of a media file's chunks",
        (
            "dynamo_shop.services.media.servicer:CHUNK_BYTES_MAX",
            "dynamo_shop.services.media.servicer:CHUNKS_MAX",
        ),
        "INVALID_ARGUMENT",
        "",
        "unit/dynamo_shop/services/test_shop_media.py::test_unsafe_and_oversized_files_are_refused",
    ),
)

SHOP_CATALOG_OTHER_LIMITS: dict[str, str] = {
    "dynamo_shop.services.session.cache:CACHED_ITEMS_MAX": "cache size",
    "dynamo_shop.services.catalog.schedules:CHANGES_MAX": "argument validation",
    "dynamo_shop.services.catalog.import_records:RECORD_BYTES_MAX": "argument validation",
    "dynamo_shop.tools.importer.drafts:HASHES_MAX": "further cells of drafts are not recognized",
    "dynamo_shop.tools.importer.versions:EDITS_MAX": "older edits count as new ones",
    "dynamo_shop.tools.importer.images:REDIRECTS_MAX": "input validation",
    "dynamo_shop.tools.importer.limits:ROWS_MAX": "input validation",
    "dynamo_shop.tools.importer.limits:CHARS_MAX": "input validation",
    "dynamo_shop.tools.importer.limits:HELD_ROWS_MAX": "input validation",
    "dynamo_shop.tools.importer.limits:HELD_CHARS_MAX": "input validation",
    "dynamo_shop.services.inventory.servicer:SET_BATCH_MAX": "argument validation",
    "dynamo_shop.tools.importer.limits:CELL_CHARS_MAX": "input validation",
    "dynamo_shop.tools.importer.xml_feeds:DEPTH_MAX": "input validation",
    "dynamo_shop.tools.importer.xml_feeds:NAMES_MAX": "input validation",
    "dynamo_shop.tools.importer.xml_feeds:ITEM_ELEMENTS_MAX": "input validation",
    "dynamo_shop.domain.products.photos:FRAMES_MAX": "input validation",
    "dynamo_shop.domain.products.photos:SCANS_MAX": "input validation",
    "dynamo_shop.domain.products.photos:PIXELS_MAX": "input validation",
    "dynamo_shop.domain.products.photos:SIDE_PIXELS_MAX": "larger images are scaled down",
    "dynamo_shop.tools.importer.images:IMAGE_BYTES_MAX": "input validation",
    "dynamo_shop.tools.importer.platforms.woocommerce:COMBINATIONS_MAX": "input validation",
    "dynamo_shop.services.catalog.logic:WEIGHT_GRAMS_MAX": "numeric range",
    "dynamo_shop.services.search.servicer:QUERY_CHARS_MAX": "argument validation",
    "dynamo_shop.services.search.servicer:FILTER_VALUES_MAX": "argument validation",
    "dynamo_shop.services.search.servicer:PAGE_MAX": "argument validation",
    "dynamo_shop.services.search.servicer:QUERY_WORDS_MAX": "further words are ignored",
    "dynamo_shop.services.review.logic:TEXT_CHARS_MAX": "argument validation",
    "dynamo_shop.services.review.logic:TITLE_CHARS_MAX": "argument validation",
    "dynamo_shop.services.review.servicer:PAGE_MAX": "argument validation",
    "dynamo_shop.services.review.servicer:RATINGS_MAX": "argument validation",
}
