"""Charts of what was measured, on one page that needs no other file.

cells, runs ─▶ chart(palette) ─▶ SVG whose colours are CSS variables ─▶ page, light or dark
                             └─▶ PNG
"""
