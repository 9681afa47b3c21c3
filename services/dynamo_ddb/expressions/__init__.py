"""DynamoDB's expressions: parse the text once, bind placeholders per request, and evaluate."""

from dynamo_ddb.expressions.evaluation import matches
from dynamo_ddb.expressions.key_ranges import KeyRange, plan_query
from dynamo_ddb.expressions.paths import Projection
from dynamo_ddb.expressions.request import Expressions, parse_expressions
from dynamo_ddb.expressions.tree import Condition, attribute_names
from dynamo_ddb.expressions.update import Update

__all__ = [
    "Condition",
    "Expressions",
    "KeyRange",
    "Projection",
    "Update",
    "attribute_names",
    "matches",
    "parse_expressions",
    "plan_query",
]
