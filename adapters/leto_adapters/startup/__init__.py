"""The settings of the `leto` program, and its contact with the service manager.

- `options` and `option_values`: where settings come from, and how they are parsed
- `reload`: reloads certificates and secrets while the node runs
- `systemd`: reports to the service manager when the node serves
"""
