"""The documentation site, which `make docs` builds from the Markdown pages and the docstrings.

`build` is the program. `pages` collects the pages and adjusts their links, and `api` writes the API
reference, for which `docstrings` prepares the source, and `references` finds private names in it.
`tables` adapts tables to phones, and `zensical.toml` configures the site generator.
"""
