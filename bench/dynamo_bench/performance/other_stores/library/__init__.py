"""`peers --library`: what the client and the test fixtures cost, beside redis-py and moto."""
