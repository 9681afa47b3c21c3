"""DynamoDB's subset of PartiQL, parsed into expression trees and planned for a key schema."""

from dynamo_ddb.partiql.parser import Statement, parse_statement
from dynamo_ddb.partiql.planner import plan_statement
from dynamo_ddb.partiql.plans import CheckPlan, DeletePlan, InsertPlan, Plan, SelectPlan, UpdatePlan

__all__ = [
    "CheckPlan",
    "DeletePlan",
    "InsertPlan",
    "Plan",
    "SelectPlan",
    "Statement",
    "UpdatePlan",
    "parse_statement",
    "plan_statement",
]
