"""CONFIG SET for the whole cluster.

Responsible for changes that go through the log, so that all nodes use them, also those that join later.
`leto.server.admin.config_command` changes the settings of one node.

Invariant: a change of `notify-keyspace-events` or `maxmemory` that was answered with OK survives a restart. If the log cannot take
it, the change is refused.
"""

from collections.abc import Sequence
from typing import Final

import attrs

from leto.control_commands import control_command
from leto.kv import CHANGE_SETTINGS, KeyValueMachine
from leto.resp import OK, ErrorReply, Reply, Request
from leto.server.admin.config_command import config_reply
from leto.server.admin.parameters import ConfigChanges, parse_config_changes
from leto.server.admin.status import ServerStatus
from leto.server.clients.connection_state import CheckedRequest
from leto.server.clients.connections import ClientConnection
from leto.server.host.timers import Timers
from leto.server.keys.acl_command import AclCommands
from leto.server.keys.routing import Router, is_config_set
from leto.server.log import errors
from leto.server.log.admission import AdmissionControl

_REQUIREPASS: Final = b"requirepass"
_SETTINGS_LEVEL: Final = 3  # nodes with this command level know settings in the log


@attrs.define(eq=False)
class ClusterConfig:
    """Serves CONFIG, and uses the settings that the log has for all nodes."""

    _status: ServerStatus
    _machine: KeyValueMachine
    _timers: Timers
    _admission: AdmissionControl
    _router: Router
    _acl: AclCommands

    def on_settings_changed(self) -> None:
        """The settings in the state machine have changed."""
        self._timers.call_in(0, self._apply_stored_settings)  # not in the middle of an entry

    def _apply_stored_settings(self) -> None:
        for setting in self._machine.settings.items():
            changes = parse_config_changes(self._status, setting)
            if not isinstance(changes, ErrorReply):  # a later release may have added a setting
                changes.apply(self._status)

    def serve_config(self, connection: ClientConnection, request: Request) -> None:
        """Serve CONFIG."""
        words = request[2:]
        match request[1].upper(), words:
            case b"SET", (_, _, *_):
                self._serve_config_set(connection, words)
            case _:
                connection.reply(config_reply(self._status, request))

    def control_commands_for_transaction(
        self, commands: Sequence[CheckedRequest]
    ) -> list[Request] | ErrorReply:
        """What a transaction's entry has to hold for its CONFIG SETs, or why the log cannot take that."""
        asked: list[Request] = []
        for command, request in commands:
            if isinstance(command, ErrorReply) or not is_config_set(command, request):
                continue
            changes = parse_config_changes(self._status, request[2:])
            if isinstance(changes, ErrorReply) or not changes.cluster_wide:
                continue
            rejection = self._check_can_replicate()
            if rejection is None:
                asked.append(_to_control_command(changes))
            elif changes.must_persist:
                return rejection
        return asked

    def _serve_config_set(self, connection: ClientConnection, words: Request) -> None:
        pairs = list(zip(words[::2], words[1::2], strict=False))
        passwords = [value for name, value in pairs if name.lower() == _REQUIREPASS]
        if len(passwords) == 1 and len(words) % 2 == 0:
            words = tuple([w for pair in pairs if pair[0].lower() != _REQUIREPASS for w in pair])
        changes = parse_config_changes(self._status, words)
        if isinstance(changes, ErrorReply):
            connection.reply(changes)
            return
        rejection = self._check_can_replicate() if changes.cluster_wide else None
        if rejection is not None and changes.must_persist:
            connection.reply(rejection)
            return
        is_shared = bool(changes.cluster_wide) and rejection is None
        asked = _to_control_command(changes)

        def adopt(reply: Reply) -> Reply:
            if not isinstance(reply, ErrorReply):
                changes.apply(self._status)
            return reply

        if len(passwords) == 1:
            changes.apply(self._status)
            if is_shared:
                self._router.submit_internal_write(asked)
            self._acl.set_password(connection, passwords[0])
        elif is_shared:
            self._router.submit(connection, asked, adopt, is_write=True, force_forward=True)
        else:
            connection.reply(adopt(OK))

    def _check_can_replicate(self) -> ErrorReply | None:
        """Why the log cannot take a change of settings now, or None."""
        consensus, machine = self._status.cluster_view, self._machine
        rejection = self._admission.check_write(force_forward=True)
        if rejection is not None or consensus is None:
            return rejection or errors.LOADING
        if consensus.target_level(machine, machine.command_level) < _SETTINGS_LEVEL:
            return (
                errors.needs_raft_upgrade("config set")
                if self._admission.is_level_known
                else errors.LOADING
            )
        return None


def _to_control_command(changes: ConfigChanges) -> Request:
    return control_command(
        CHANGE_SETTINGS, *[word for setting in changes.cluster_wide.items() for word in setting]
    )
