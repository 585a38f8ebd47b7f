"""Reports of a run.

`trace` is its journal, `text` formats it for terminals, `legend` explains the notation, and
`tested` says what a passing run covered. `view` draws a run on an HTML page, and `artifacts` writes
the files of a failed test.
"""
