"""The operations drill: `dynamo-bench large --drill`."""
