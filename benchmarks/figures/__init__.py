"""`make figures`: the tables and charts of Performance, and the README's figures.

- `installation` builds the compiled wheel, and finds the versions of its peers.
- `parts` lists the benchmarks with their sizes, and keeps their results between runs.
- `sections` turns the results into Markdown and charts.
- `pages` writes those into the pages.
"""
