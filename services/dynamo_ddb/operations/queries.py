"""Query and Scan."""

from dynamo.transactions.dynamodb.values import Item
from dynamo_ddb.errors import ValidationException, invalid_parameter
from dynamo_ddb.expressions import Expressions, KeyRange, matches, parse_expressions, plan_query
from dynamo_ddb.operations.capacity import ConsumedCapacity
from dynamo_ddb.operations.context import Context, Members
from dynamo_ddb.operations.pages import Fetch, PageSource, Start


async def query(context: Context, request: Members) -> Members:
    expressions = await context.compute(parse_expressions, "Query", request)
    source, after = await _open_source(context, request, expressions)
    assert expressions.key_condition is not None
    keys = plan_query(expressions.key_condition, source.schema, expressions.filter)
    source.authorize(context.caller, keys)
    if after is not None and not source.is_within(keys, after):
        if source.is_within(KeyRange(keys.partition), after):
            problem = "does not match the range key predicate"
        else:
            problem = "is outside query boundaries based on provided conditions"
        raise ValidationException(f"The provided starting key {problem}")
    is_reversed = not request.get("ScanIndexForward", True)
    fetch = source.query(keys, is_reversed, after, request.get("Limit"))
    return await _respond(context, source, fetch, request, expressions)


async def scan(context: Context, request: Members) -> Members:
    segment, segments = _parse_segment(request)
    expressions = await context.compute(parse_expressions, "Scan", request)
    source, after = await _open_source(context, request, expressions)
    source.authorize(context.caller, None)
    fetch = source.scan(context.catalog.resume_keys, after, request.get("Limit"), segment, segments)
    return await _respond(context, source, fetch, request, expressions)


def _parse_segment(request: Members) -> tuple[int, int]:
    if "Segment" in request and "TotalSegments" not in request:
        raise ValidationException(
            "The TotalSegments parameter is required but was not present in the request when "
            "Segment parameter is present"
        )
    if "TotalSegments" in request and "Segment" not in request:
        raise ValidationException(
            "The Segment parameter is required but was not present in the request when parameter "
            "TotalSegments is present"
        )
    segment, segments = request.get("Segment", 0), request.get("TotalSegments", 1)
    if segment >= segments:
        raise ValidationException(
            "The Segment parameter is zero-based and must be less than parameter TotalSegments: "
            f"Segment: {segment} is not less than TotalSegments: {segments}"
        )
    return segment, segments


async def _open_source(
    context: Context, request: Members, expressions: Expressions
) -> tuple[PageSource, Start | None]:
    select, projection = request.get("Select"), expressions.projection
    if select == "SPECIFIC_ATTRIBUTES" and projection is None:
        raise ValidationException(
            "Must specify the AttributesToGet or ProjectionExpression when choosing to get "
            "SPECIFIC_ATTRIBUTES"
        )
    if select not in (None, "SPECIFIC_ATTRIBUTES") and projection is not None:
        member = "AttributesToGet" if "AttributesToGet" in request else "ProjectionExpression"
        raise ValidationException(f"Cannot specify the {member} when choosing to get {select}")
    if select == "ALL_PROJECTED_ATTRIBUTES" and "IndexName" not in request:
        raise ValidationException(
            "ALL_PROJECTED_ATTRIBUTES can be used only when Querying using an IndexName"
        )
    table = await context.open_table(request["TableName"], "read")
    source = PageSource(table, request.get("IndexName"), request.get("ConsistentRead", False))
    index = source.index
    if select == "ALL_ATTRIBUTES" and index and index.is_global and index.projected is not None:
        raise invalid_parameter(
            "Select type ALL_ATTRIBUTES is not supported for global secondary index "
            f"{index.name} because its projection type is not ALL"
        )
    if projection is not None:
        source.require_projected(projection.attribute_names)
    start = request.get("ExclusiveStartKey")
    return source, None if start is None else await context.compute(source.parse_start, start)


async def _respond(
    context: Context,
    source: PageSource,
    fetch: Fetch,
    request: Members,
    expressions: Expressions,
) -> Members:
    condition, projection = expressions.filter, expressions.projection
    is_whole = request.get("Select") == "ALL_ATTRIBUTES"

    def select(item: Item) -> Item | None:
        if condition is not None and not matches(condition, item):
            return None
        if projection is not None:
            return projection.apply(item)
        return item if is_whole else source.project(item)

    capacity = ConsumedCapacity.requested(request)
    is_plain = condition is None and projection is None and not is_whole
    page = await source.read_page(
        fetch, request.get("Limit"), None if is_plain else select, capacity, context.catalog
    )
    response: Members = {"Count": len(page.items), "ScannedCount": page.scanned_count}
    if request.get("Select") != "COUNT":
        response["Items"] = page.items
    if page.last_key is not None:
        response["LastEvaluatedKey"] = page.last_key
    if capacity:
        response["ConsumedCapacity"] = capacity.describe()[0]
    return response
