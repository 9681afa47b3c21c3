"""The region drill: real nodes and clients in three regions, which are cut off and destroyed."""
