"""CONFIG SET for the whole cluster.

Responsible for changes that go through the log, so that all nodes use them, also those that join later.
`leto.server.admin.config_command` changes the settings of one node.

Invariant: a change of `notify-keyspace-events` or `maxmemory` that was answered with OK survives a restart. If the log cannot take
it, the change is refused.
"""

from collections.abc import Sequence
from typing import Final

import attrs

from leto.kv import CHANGE_SETTINGS, KeyValueMachine
from leto.log_words import internal
from leto.resp import OK, ErrorReply, Reply, Request
from leto.server.admin.config_command import config
from leto.server.admin.parameters import Changes, changes_in
from leto.server.admin.status import ServerStatus
from leto.server.clients.connections import ClientConnection
from leto.server.clients.session import Checked
from leto.server.host.timers import Timers
from leto.server.keys.acl_command import AclCommands
from leto.server.keys.routing import Router, sets_config
from leto.server.log import errors
from leto.server.log.objections import Objections

_PASSWORD: Final = b"requirepass"
_SETTINGS_LEVEL: Final = 3  # nodes with this command level know settings in the log


@attrs.define(eq=False)
class SharedSettings:
    """Serves CONFIG, and uses the settings that the log has for all nodes."""

    _status: ServerStatus
    _machine: KeyValueMachine
    _timers: Timers
    _objections: Objections
    _router: Router
    _acl: AclCommands

    def settings_changed(self) -> None:
        """The settings in the state machine have changed."""
        self._timers.call_in(0, self._adopt)  # not in the middle of an entry

    def _adopt(self) -> None:
        for setting in self._machine.settings.items():
            changes = changes_in(self._status, setting)
            if not isinstance(changes, ErrorReply):  # a later release may have added a setting
                changes.adopt(self._status)

    def config(self, connection: ClientConnection, request: Request) -> None:
        """Serve CONFIG."""
        words = request[2:]
        match request[1].upper(), words:
            case b"SET", (_, _, *_):
                self._set(connection, words)
            case _:
                connection.reply(config(self._status, request))

    def for_transaction(self, commands: Sequence[Checked]) -> list[Request] | ErrorReply:
        """What a transaction's entry has to hold for its CONFIG SETs, or why the log cannot take that."""
        asked: list[Request] = []
        for command, request in commands:
            if isinstance(command, ErrorReply) or not sets_config(command, request):
                continue
            changes = changes_in(self._status, request[2:])
            if isinstance(changes, ErrorReply) or not changes.shared:
                continue
            objection = self._objection_to_sharing()
            if objection is None:
                asked.append(_for_the_log(changes))
            elif changes.must_last:
                return objection
        return asked

    def _set(self, connection: ClientConnection, words: Request) -> None:
        pairs = list(zip(words[::2], words[1::2], strict=False))
        passwords = [value for name, value in pairs if name.lower() == _PASSWORD]
        if len(passwords) == 1 and len(words) % 2 == 0:
            words = tuple([w for pair in pairs if pair[0].lower() != _PASSWORD for w in pair])
        changes = changes_in(self._status, words)
        if isinstance(changes, ErrorReply):
            connection.reply(changes)
            return
        objection = self._objection_to_sharing() if changes.shared else None
        if objection is not None and changes.must_last:
            connection.reply(objection)
            return
        is_shared = bool(changes.shared) and objection is None
        asked = _for_the_log(changes)

        def adopt(reply: Reply) -> Reply:
            if not isinstance(reply, ErrorReply):
                changes.adopt(self._status)
            return reply

        if len(passwords) == 1:
            changes.adopt(self._status)
            if is_shared:
                self._router.order(asked)
            self._acl.set_password(connection, passwords[0])
        elif is_shared:
            self._router.ask(connection, asked, adopt, is_write=True, is_passed_on=True)
        else:
            connection.reply(adopt(OK))

    def _objection_to_sharing(self) -> ErrorReply | None:
        """Why the log cannot take a change of settings now, or None."""
        consensus, machine = self._status.consensus, self._machine
        objection = self._objections.to_writes(is_passed_on=True)
        if objection is not None or consensus is None:
            return objection or errors.LOADING
        if consensus.level_to_reach(machine, machine.command_level) < _SETTINGS_LEVEL:
            return (
                errors.needs_agreement("config set")
                if self._objections.knows_level
                else errors.LOADING
            )
        return None


def _for_the_log(changes: Changes) -> Request:
    return internal(
        CHANGE_SETTINGS, *[word for setting in changes.shared.items() for word in setting]
    )
