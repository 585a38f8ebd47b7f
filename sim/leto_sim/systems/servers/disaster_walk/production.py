"""The model of the disaster walk's production cluster.

*Production* is the set of shards in service. The model has the values that their keys may have.

Restored shards, empty nodes and other clusters run next to production. A restored shard becomes
part of it when a production node has it in its shard map.

The rule: a read returns the last acknowledged value of its key. Older values may return only by a
forced recovery, or when a backup replaces a shard of which no node runs.

Some writes come from clients with sessions. These clients outlive every disaster, and keep their
sessions until they get `NOSESSION`.
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Final, TypeAlias

import attrs

from leto.kv.sharding.shard_map import Shard, ShardMap, is_moved
from leto.kv.sharding.slots import slot_of
from leto.resp import OK, ErrorReply, Reply
from leto_sim.systems.servers.disaster_walk.answering import AnsweringShards
from leto_sim.systems.servers.disaster_walk.datacenter import Datacenter, DatacenterMachine
from leto_sim.world.result import PropertyViolated

DISASTER_GETS_NO_WORSE: Final = "only the keys of a lost shard are rolled back"
SESSION_IDS_ARE_UNIQUE: Final = "no two clients get the same session, even after a recovery"
KEYS: Final = ("b", "c", "d", "a")  # in the slots 3300, 7365, 11298 and 15495
_REDIRECTS_MAX: Final = 4

PossibleValues: TypeAlias = Mapping[str, Sequence[bytes | None]]
"""For each key, the values that a read may return."""


@attrs.define
class _Session:
    """A client's session, and the sequence number of its last write."""

    session_id: int
    last_number: int = 0


class Production:
    """The shards that are in service, and the clients that use them.

    Attributes:
        shard_map: The merged maps of all production nodes.
        possible_values: What a read of each key may return now.
        restored_values: What each restored shard contains, by shard id.
        replaced_ids: The shards that were in service, and have been replaced.
        answering: The check that they were silent by then.
    """

    def __init__(self, datacenter: Datacenter, first_shard_id: int) -> None:
        """Start with one shard that owns all hash slots, and in which no key exists."""
        self.shard_map = ShardMap([Shard(first_slot=0, shard_id=first_shard_id)], 0)
        self.possible_values: dict[str, Sequence[bytes | None]] = dict.fromkeys(KEYS, (None,))
        self.restored_values: dict[int, PossibleValues] = {}
        self.replaced_ids: list[int] = []
        self.answering = AnsweringShards(datacenter)
        self._datacenter = datacenter
        self._written_values: list[bytes] = []
        self._sessions: dict[str, list[_Session]] = {key: [] for key in KEYS}
        self._issued_session_ids: set[int] = set()

    @property
    def machines(self) -> Sequence[DatacenterMachine]:
        """The machines, running or not, whose disks belong to a shard in service."""
        machines = self._datacenter.machines
        return [machine for machine in machines if self.shard_map.find_shard(machine.shard_id)]

    @property
    def running(self) -> Sequence[DatacenterMachine]:
        """The production machines whose servers run."""
        return [machine for machine in self.machines if machine.server is not None]

    def update(self) -> None:
        """Merge the production nodes' shard maps into the model, and update the expected values.

        If a restored shard has replaced one of which no node runs, its keys now have the backup's
        values. Any other replacement must not change them.
        """
        old_map, running_ids = self.shard_map, [machine.shard_id for machine in self.running]
        # A node without a leader knows a restored shard only from gossip, and not from its log.
        views = [machine.view for machine in self.running if machine.view is not None]
        known_ids = [shard_id for view in views for shard_id in view.identity.known_shard_ids]
        maps = [
            machine.shard_map
            for machine in self._datacenter.running
            if machine.shard_map is not None and machine.shard_id in known_ids
        ]
        self.shard_map = ShardMap(
            [row for known_map in (old_map, *maps) for row in known_map.rows], 0
        )
        self.replaced_ids += [
            shard.shard_id
            for shard in old_map.shards
            if self.shard_map.find_shard(shard.shard_id) is None
        ]
        for key in KEYS:
            slot = slot_of(key.encode())
            old_id, new_id = old_map.owner_of(slot).shard_id, self.shard_map.owner_of(slot).shard_id
            is_restored = old_map.find_shard(new_id) is None and new_id in self.restored_values
            if is_restored:
                self.answering.check_replacement(old_id, key)
            if is_restored and old_id not in running_ids:
                self.possible_values[key] = self.restored_values[new_id][key]

    def allow_older_values(self, shard: Shard) -> None:
        """Let the keys of a shard have any value, because a forced recovery may drop entries."""
        for key in KEYS:
            if self.shard_map.owner_of(slot_of(key.encode())) == shard:
                self.possible_values[key] = (None, *self._written_values)

    def write(
        self, machine: DatacenterMachine, key: str, *, follows_redirects: bool = True
    ) -> bool:
        """Set a key to a new value; return whether that was acknowledged."""
        return self._set(machine, key, "", follows_redirects=follows_redirects) == OK

    def write_in_session(self, machine: DatacenterMachine, key: str, rng: Random) -> None:
        """Set a key as one of its earlier clients, or as a new client that opens a session."""
        sessions = self._sessions[key]
        if not sessions or not rng.randrange(3):
            reply = self._execute(machine, f"SESSION REGISTER FOR {key}", follows_redirects=True)
            if not isinstance(reply, int):
                return
            if reply in self._issued_session_ids:
                raise PropertyViolated(
                    SESSION_IDS_ARE_UNIQUE, f"{machine.name} hands out the session {reply} again"
                )
            self._issued_session_ids.add(reply)
            sessions.append(_Session(reply))
        session = rng.choice(sessions)
        session.last_number += 1
        prefix = f"SESSION PERFORM {session.session_id} {session.last_number} 1 "
        reply = self._set(machine, key, prefix, follows_redirects=True)
        if isinstance(reply, ErrorReply) and reply.message.startswith("NOSESSION"):
            sessions.remove(session)

    def _set(
        self, machine: DatacenterMachine, key: str, prefix: str, *, follows_redirects: bool
    ) -> Reply:
        """Send SET with a new value after `prefix`, update the model, and return the reply."""
        value = f"v{len(self._written_values)}"
        self._written_values.append(value.encode())
        command = f"{prefix}SET {key} {value}"
        reply = self._execute(machine, command, follows_redirects=follows_redirects)
        if reply == OK:
            self.possible_values[key] = (value.encode(),)
        elif isinstance(reply, ErrorReply) and reply.message.startswith("UNKNOWN"):
            self.possible_values[key] = (*self.possible_values[key], value.encode())
        return reply

    def read(self, machine: DatacenterMachine, key: str, *, follows_redirects: bool = True) -> bool:
        """Read a key and check its value; return whether the read was served."""
        reply = self._execute(machine, f"GET {key}", follows_redirects=follows_redirects)
        if isinstance(reply, ErrorReply):
            return False
        if reply not in self.possible_values[key]:
            raise PropertyViolated(
                DISASTER_GETS_NO_WORSE,
                f"GET {key} through {machine.name} returns {reply!r}, and not one of"
                f" {self.possible_values[key]}",
            )
        return True

    def _execute(
        self, machine: DatacenterMachine, command: str, *, follows_redirects: bool
    ) -> Reply:
        """Send a command to a machine, optionally follow MOVED redirects, and return the reply."""
        reply = self._datacenter.execute(machine.address, command)
        for _ in range(_REDIRECTS_MAX if follows_redirects else 0):
            if isinstance(reply, ErrorReply) and is_moved(reply):
                reply = self._datacenter.execute(reply.message.split()[-1], command)
        return reply
