"""The requests that read and write items."""

from dynamo_ddb.shapes.common import NAME, TABLE_REFERENCE
from dynamo_ddb.shapes.model import (
    BOOLEAN,
    OBJECT,
    STRING,
    Choice,
    Integer,
    ListOf,
    MapOf,
    Shape,
    Structure,
    Text,
    Unnamed,
)

_CAPACITY = Choice("INDEXES", "TOTAL", "NONE")
_METRICS = Choice("SIZE", "NONE")
_ON_FAILURE = Choice("ALL_OLD", "NONE")
_TOKEN = Text(1, 36)
_NAMES = MapOf(STRING)
_VALUE_LIST = ListOf(OBJECT)
_CONDITIONAL_OPERATOR = Choice("AND", "OR")
_COMPARISON = Choice(
    *("IN", "NULL", "BETWEEN", "LT", "NOT_CONTAINS", "EQ", "GT", "NOT_NULL", "NE", "LE"),
    *("BEGINS_WITH", "GE", "CONTAINS"),
)
_LEGACY_CONDITIONS = MapOf(
    Structure("ComparisonOperator", ComparisonOperator=_COMPARISON, AttributeValueList=_VALUE_LIST)
)

_PROJECTION: dict[str, Shape] = {"ProjectionExpression": STRING, "ExpressionAttributeNames": _NAMES}
_READ: dict[str, Shape] = {
    **_PROJECTION,
    "AttributesToGet": ListOf(Text(0, 65535), 1),
    "ConsistentRead": BOOLEAN,
}
_PAGE: dict[str, Shape] = {
    **_READ,
    "TableName": TABLE_REFERENCE,
    "IndexName": NAME,
    "Select": Choice("SPECIFIC_ATTRIBUTES", "COUNT", "ALL_ATTRIBUTES", "ALL_PROJECTED_ATTRIBUTES"),
    "ExclusiveStartKey": OBJECT,
    "FilterExpression": STRING,
    "ExpressionAttributeValues": OBJECT,
    "ConditionalOperator": _CONDITIONAL_OPERATOR,
    "ReturnConsumedCapacity": _CAPACITY,
}
_ACTION: dict[str, Shape] = {
    "TableName": TABLE_REFERENCE,
    "ConditionExpression": STRING,
    "ExpressionAttributeNames": _NAMES,
    "ExpressionAttributeValues": OBJECT,
    "ReturnValuesOnConditionCheckFailure": _ON_FAILURE,
}
_WRITE: dict[str, Shape] = {
    **_ACTION,
    "Expected": MapOf(
        Structure(
            Value=OBJECT,
            Exists=BOOLEAN,
            ComparisonOperator=_COMPARISON,
            AttributeValueList=_VALUE_LIST,
        )
    ),
    "ConditionalOperator": _CONDITIONAL_OPERATOR,
    "ReturnValues": Choice("ALL_NEW", "UPDATED_OLD", "ALL_OLD", "NONE", "UPDATED_NEW"),
    "ReturnConsumedCapacity": _CAPACITY,
    "ReturnItemCollectionMetrics": _METRICS,
}
_STATEMENT: dict[str, Shape] = {
    "Statement": Text(1, 8192),
    "Parameters": ListOf(OBJECT, 1),
    "ReturnValuesOnConditionCheckFailure": _ON_FAILURE,
}
_LIMIT = Integer(1, 2**31 - 1)

GET_ITEM = Structure(
    "TableName",
    "Key",
    TableName=TABLE_REFERENCE,
    Key=OBJECT,
    ReturnConsumedCapacity=_CAPACITY,
    **_READ,
)
PUT_ITEM = Structure("TableName", "Item", Item=OBJECT, **_WRITE)
DELETE_ITEM = Structure("TableName", "Key", Key=OBJECT, **_WRITE)
UPDATE_ITEM = Structure(
    "TableName",
    "Key",
    Key=OBJECT,
    UpdateExpression=STRING,
    AttributeUpdates=MapOf(Structure(Value=OBJECT, Action=Choice("ADD", "PUT", "DELETE"))),
    **_WRITE,
)
QUERY = Structure(
    "TableName",
    Limit=Unnamed(_LIMIT, "Limit"),
    KeyConditionExpression=STRING,
    KeyConditions=_LEGACY_CONDITIONS,
    QueryFilter=_LEGACY_CONDITIONS,
    ScanIndexForward=BOOLEAN,
    **_PAGE,
)
SCAN = Structure(
    "TableName",
    Limit=_LIMIT,
    ScanFilter=_LEGACY_CONDITIONS,
    Segment=Integer(0, 999_999),
    TotalSegments=Integer(1, 1_000_000),
    **_PAGE,
)
BATCH_GET_ITEM = Structure(
    RequestItems=MapOf(Structure("Keys", Keys=ListOf(OBJECT), **_READ)),
    ReturnConsumedCapacity=_CAPACITY,
)
BATCH_WRITE_ITEM = Structure(
    RequestItems=MapOf(
        ListOf(
            Structure(
                PutRequest=Structure("Item", Item=OBJECT),
                DeleteRequest=Structure("Key", Key=OBJECT),
            )
        )
    ),
    ReturnConsumedCapacity=_CAPACITY,
    ReturnItemCollectionMetrics=_METRICS,
)
_GET = Structure("TableName", "Key", TableName=TABLE_REFERENCE, Key=OBJECT, **_PROJECTION)
TRANSACT_GET_ITEMS = Structure(
    "TransactItems",
    TransactItems=ListOf(Structure("Get", Get=_GET), 1, 100),
    ReturnConsumedCapacity=_CAPACITY,
)
_TRANSACT_WRITE = Structure(
    ConditionCheck=Structure("TableName", "Key", "ConditionExpression", Key=OBJECT, **_ACTION),
    Put=Structure("TableName", "Item", Item=OBJECT, **_ACTION),
    Delete=Structure("TableName", "Key", Key=OBJECT, **_ACTION),
    Update=Structure(
        "TableName", "Key", "UpdateExpression", Key=OBJECT, UpdateExpression=STRING, **_ACTION
    ),
)
TRANSACT_WRITE_ITEMS = Structure(
    "TransactItems",
    TransactItems=ListOf(_TRANSACT_WRITE, 1, 100),
    ClientRequestToken=_TOKEN,
    ReturnConsumedCapacity=_CAPACITY,
    ReturnItemCollectionMetrics=_METRICS,
)
EXECUTE_STATEMENT = Structure(
    "Statement",
    ConsistentRead=BOOLEAN,
    NextToken=Text(1, 32768),
    Limit=_LIMIT,
    ReturnConsumedCapacity=_CAPACITY,
    **_STATEMENT,
)
BATCH_EXECUTE_STATEMENT = Structure(
    "Statements",
    Statements=ListOf(Structure("Statement", ConsistentRead=BOOLEAN, **_STATEMENT), 1, 25),
    ReturnConsumedCapacity=_CAPACITY,
)
EXECUTE_TRANSACTION = Structure(
    "TransactStatements",
    TransactStatements=ListOf(Structure("Statement", **_STATEMENT), 1, 100),
    ClientRequestToken=_TOKEN,
    ReturnConsumedCapacity=_CAPACITY,
)
