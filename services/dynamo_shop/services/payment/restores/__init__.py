"""The comparison with the payment provider that follows a restore of the store.

See design/shop.md#restores.
"""
