"""Product reviews. Only staff see the reviewers' user ids."""

from dynamo_shop.gateway.route import USER_ID, Route

LIST_REVIEWS = Route(
    "GET /api/products/{product_id}/reviews",
    "review.ListProductReviews",
    "browse",
    "List a product's reviews, newest first, with its rating.",
    accept=("limit", "page_token", "with_variants"),
    hide=("reviews.user_id",),
)
PUT_REVIEW = Route(
    "PUT /api/products/{product_id}/review",
    "review.PutReview",
    "use_account",
    "Write or replace your review.",
    accept=(
        "review.product_id",
        "review.stars",
        "review.title",
        "review.text",
        "review.author",
        "with_variants",
    ),
    bind={"review.user_id": USER_ID},
)

ROUTES = (
    LIST_REVIEWS,
    PUT_REVIEW,
    Route(
        "DELETE /api/products/{product_id}/review",
        "review.DeleteReview",
        "use_account",
        "Delete your review.",
        bind={"user_id": USER_ID},
    ),
    Route(
        "GET /api/ratings",
        "review.BatchGetRatings",
        "browse",
        "Get the ratings of several products.",
        accept=("product_ids", "with_variants"),
        cache_s=30,
    ),
    Route(
        "GET /api/admin/products/{product_id}/reviews",
        "review.ListProductReviews",
        "administer",
        "List a product's reviews, including hidden ones.",
        accept=("limit", "page_token", "with_variants"),
        bind={"include_hidden": lambda visit: True},
    ),
    Route(
        "PATCH /api/admin/products/{product_id}/reviews/{user_id}",
        "review.ModerateReview",
        "administer",
        "Hide or restore a review.",
        accept=("hidden",),
    ),
)
