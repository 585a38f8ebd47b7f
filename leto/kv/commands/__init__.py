"""The command table, and the metadata that is derived from each command's declaration.

Reading order:

- `table`: how commands are declared and looked up.
- `syntax`: the notation for a command's arguments.
- `options`: parses a request's options according to that syntax.
- `option_levels`: the command levels of options that were added later.
- `stepwise`: helpers for commands that run in steps.
- `times`: the units of time arguments.
- `key_specs`: which arguments are keys, and `request_keys`: the keys of one request.
- `categories`: ACL categories.
- `introspection`: the COMMAND command.
"""
