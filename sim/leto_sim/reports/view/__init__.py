"""The HTML view of a run.

`recording` collects the data, and `document` embeds it as JSON in a page, whose scripts are in
`program/`.
"""
