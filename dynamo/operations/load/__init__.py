"""The load reports of `dynamo load` and the console: their collection and their sum."""
