"""Every N, R and W of a grid, under several loads and in all weathers, each on a fresh cluster.

    grid ─▶ point ─▶ nodes that shape their links ─▶ load and observer at once ─▶ `Cell`, a file

A directory holds the cells that are measured; who goes on with it measures only the others.
"""
