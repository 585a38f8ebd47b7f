"""Reports of a run.

`trace` is its journal, `text` formats it for terminals, and `legend` explains the notation. `view`
draws a run on an HTML page, and `artifacts` writes the files of a failed test. `notices` says
what a test that has passed may have missed, `command_notices` does so for generated calls, and
`progress` says how far a search has come.
"""
