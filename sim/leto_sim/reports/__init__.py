"""Reports of a run.

`trace` is its journal, `text` formats it for terminals, `view` draws it on an HTML page, and
`artifacts` writes the files of a failed test.
"""
