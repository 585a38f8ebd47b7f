"""The check of watched keys at the moment when their client reads them.

EXEC compares only a key's final state with the one at WATCH. A key may have changed and changed
back, as a queue does that is filled and emptied. If the client has read it in between, its
transaction rests on a state that no longer exists, and must fail.
"""

from typing import Final

from leto.kv import Command, command_for, keys_with_flags, split_database, unwrap_envelope
from leto.kv.data import Data
from leto.kv.requests.transactions import watch_token_of
from leto.resp import Request
from leto.server.clients.connection_state import ClientState

_CHANGED_TOKEN: Final = b"changed"  # matches no value, so EXEC will reply null


def mark_changed_keys(client: ClientState, requests: list[Request], data: Data | None) -> None:
    """Make the client's next EXEC fail if these reads name a watched key that has changed."""
    if data is None:  # a restore is in progress, so the reads have not run
        return
    watched, read_keys = client.watched_keys, dict[tuple[int, bytes], None]()
    for request in requests:
        (db_index, _), inner_request = split_database(request), unwrap_envelope(request)
        command = command_for(inner_request)
        if isinstance(command, Command) and command.runs_in_machine:
            for key, _flags in keys_with_flags(command, inner_request) or ():
                read_keys[db_index, key] = None
    for db_index, key in read_keys:
        token = watched.get((db_index, key))
        if token is not None and token != watch_token_of(data.keyspace(db_index), key):
            watched[db_index, key] = _CHANGED_TOKEN
