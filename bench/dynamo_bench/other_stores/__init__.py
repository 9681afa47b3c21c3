"""Other stores under the load that ours is measured with, through their ordinary Python clients."""
