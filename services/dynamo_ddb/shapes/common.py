"""Shapes that several groups of operations share."""

from dynamo_ddb.shapes.model import STRING, Text

NAME_PATTERN = "[a-zA-Z0-9_.-]+"
NAME = Text(3, 255, NAME_PATTERN)
"""The name of a new table or of an index."""
TABLE_REFERENCE = STRING
"""A table's name or ARN; `dynamo_ddb.names` checks it before the other members."""
ATTRIBUTE_NAME = Text(1, 255)
