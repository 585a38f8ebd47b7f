"""The table of commands, and what follows from it.

Reading order: `table` (how a command is declared), `syntax` (what follows its name), `options` (of a request), `times` (their units),
`key_specs` (which of its words are keys), `categories` (by which ACL rules choose), `introspection` (COMMAND).
"""
