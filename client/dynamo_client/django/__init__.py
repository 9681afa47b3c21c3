"""Django backends: `dynamo_client.django.sessions` and `dynamo_client.django.cache.DynamoCache`."""
