"""Schemas, which let one version of a program read what another version has stored.

A *schema* describes the types of a machine's fields and commands. As in Avro, data is stored with
the schema of its *writer*, and a *reader* with another schema resolves the two by name.

- `model` defines schemas and their stored form, and `reflection` derives one from a class.
- `matching` decides which member of a type has become which, and `translation` rewrites plain data
  accordingly. `scalars` has the rules for the types without members, and `unions` the tags.
- `renames` checks that a new version declares what `matching` takes for a rename.
- `snapshots` translates the chunks of fields.
- `canonical` gives equal arguments of a command the same bytes.
- `history` holds the schemas that a node knows, and which one was derived from which.
  `record_edits` finds further edits for its warnings.
"""
