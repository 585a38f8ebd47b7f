"""The interpreter of the golden traces, whose language `tests/traces/README.md` describes.

Each command is a method of `ScriptedCluster`, named `do_` and the verb. It receives the arguments
that follow the verb.
"""

import re

import attrs

from leto.raft.actions import AnnounceRole
from leto.raft.config import Config
from leto.raft.configuration import (
    AddMember,
    ChangeAddress,
    ChangeLease,
    ChangePriority,
    ChangeRole,
    Configuration,
    MemberRole,
    RemoveMember,
)
from leto.raft.entries import HardState, Restored, SnapshotMark
from leto.raft.events import (
    ConfigurationForced,
    DiskSpaceChanged,
    PeerGone,
    ReadPolicy,
    ReadRequested,
    TimerFired,
    TransferRequested,
)
from leto.raft.types import NodeId
from tests.support import words
from tests.support.hosts import Host, entries, member

UNITS_US = {"us": 1, "ms": 1_000, "s": 1_000_000}


def run(script):
    """The script with what really happens; what it expected is left out."""
    intent, *commands = re.split(r"^> ", script, flags=re.MULTILINE)
    intent, *remarks = re.split(r"\n(?=#)", intent)
    stage = ScriptedCluster()
    lines = [intent.strip(), ""]
    for text in commands:
        command, *rest = text.splitlines()
        if remarks and lines[-1]:
            lines.append("")
        lines += [*(remark.strip() for remark in remarks), f"> {command}"]
        stage.perform(command)
        lines += stage.trace
        remarks = [line for line in rest if line.startswith("# ")]
    return "\n".join(lines) + "\n"


# --- words -------------------------------------------------------------------------------


def id_of(word):
    return NodeId(int(word.removeprefix("id")))


def ids_of(word):
    return [id_of(part) for part in word.split(",") if part]


def duration_of(word):
    number, unit = re.fullmatch(r"(\d+)(us|ms|s)", word).groups()
    return int(number) * UNITS_US[unit]


def change_of(word):
    """`+4:joining`, `-2`, `4=voter`, `4!0`, `lease=500ms`, `3@host9`."""
    if word.startswith("+"):
        number, _, role = word[1:].partition(":")
        return AddMember(member(int(number), MemberRole(role or "voter")))
    if word.startswith("-"):
        return RemoveMember(id_of(word[1:]))
    if word.startswith("lease="):
        return ChangeLease(duration_of(word.removeprefix("lease=")))
    number, sign, value = re.fullmatch(r"(\d+)([=!@])(.+)", word).groups()
    if sign == "=":
        return ChangeRole(id_of(number), MemberRole(value))
    return (
        ChangePriority(id_of(number), int(value))
        if sign == "!"
        else ChangeAddress(id_of(number), value)
    )


def configuration_of(voters, options):
    members = [member(number) for number in range(1, voters + 1)]
    for role in (MemberRole.LEARNER, MemberRole.JOINING):
        members += [member(number, role) for number in ids_of(options.pop(role.value, ""))]
    pairs = [pair.split(":") for pair in options.pop("priority", "").split(",") if pair]
    priorities = {id_of(number): int(priority) for number, priority in pairs}
    return Configuration(
        tuple(attrs.evolve(m, priority=priorities.get(m.node_id, 1)) for m in members),
        lease_us=duration_of(options.pop("lease", "0ms")),
    )


# --- nodes and messages ------------------------------------------------------------------


class Actor(Host):
    def __init__(self, restored, config, tell, *, now=0, disk=None, traced=False):
        self._tell = tell
        self._role = "follower"
        self._commit_index = 0
        seed = restored.node_id + restored.incarnation
        super().__init__(restored, config, seed=seed, now=now, traced=traced)
        if disk is not None:
            self.disk.contents, self.disk.receiving = disk.contents, disk.receiving

    @property
    def name(self):
        return words.of_node(self.id)

    def handle(self, event, *, after=0):
        actions = super().handle(event, after=after)
        for action in actions:
            if isinstance(action, AnnounceRole):
                self._tell(self._of_role(action))
        if self.status.commit_index != self._commit_index:
            self._commit_index = self.status.commit_index
            self._tell(f"{self.name} commits up to {self._commit_index}")
        for action in actions:
            if not isinstance(action, AnnounceRole):
                self._tell(words.of_action(self.name, action, self.now))
        return actions

    def _of_role(self, action):
        before, self._role = self._role, action.role.value
        followed = action.role.value == "follower" and action.leader is not None
        of_leader = f" of {words.of_node(action.leader)}" if followed else ""
        change = self._role if before == self._role else f"{before} -> {self._role}"
        return f"{self.name}@{action.term} {change}{of_leader}"


@attrs.define(eq=False)
class Letter:
    sender: NodeId
    to: NodeId
    message: object

    def fits(self, word):
        """Whether it is `id1->id2`, `id1->`, `->id2`, or of that kind."""
        if "->" not in word:
            return type(self.message).__name__ == word
        sender, to = word.split("->")
        return (not sender or self.sender == id_of(sender)) and (not to or self.to == id_of(to))


class ScriptedCluster:
    def __init__(self):
        self.trace = []
        self.now = 0
        self.hosts = {}
        self.crashed = {}
        self.letters = []
        self.held = []  # the words that say which messages
        self.groups = []  # between which nothing passes
        self.traced = []

    def perform(self, command):
        """Perform one command, and keep what is said of it; after `quietly`, nothing is."""
        self.trace.clear()
        verb, *arguments = command.split()
        is_quiet = verb == "quietly"
        if is_quiet:
            verb, *arguments = arguments
        getattr(self, f"do_{verb}")(*arguments)
        self.collect()
        if is_quiet:
            self.trace.clear()

    def chosen(self, ids):
        """The nodes that are named, or all."""
        return [self.hosts[node_id] for node_id in (ids_of(ids) or self.hosts)]

    def enter(self, restored, config, disk=None):
        traced = restored.node_id in self.traced
        host = Actor(restored, config, self.trace.append, now=self.now, disk=disk, traced=traced)
        self.hosts = dict(sorted([*self.hosts.items(), (host.id, host)]))

    def collect(self):
        """What the nodes have sent is on its way; what cannot arrive is lost at once."""
        for host in self.hosts.values():
            outbox, host.outbox = host.outbox, []
            self.letters += [Letter(host.id, send.to, send.message) for send in outbox]
        self.letters = [
            letter
            for letter in self.letters
            if not self.groups or any({letter.sender, letter.to} <= group for group in self.groups)
        ]

    def take(self, wanted):
        """Take off the network what fits all words; a number among them says how many at most."""
        self.collect()
        count_max = next((int(word) for word in wanted if word.isdigit()), None)
        kinds = [word for word in wanted if not word.isdigit()]
        taken = [letter for letter in self.letters if all(map(letter.fits, kinds))][:count_max]
        self.letters = [letter for letter in self.letters if letter not in taken]
        return taken

    # --- commands: time ------------------------------------------------------------------

    def do_cluster(self, voters, *rest):
        """Run `cluster 3 learner=4 blank=5 traced=1,2 priority=1:5 lease=500ms id1.log=1,1,2`.

        Any other option, such as `field=7`, sets a field of the nodes' `Config`.
        """
        options = dict(argument.split("=", 1) for argument in rest)
        blank = ids_of(options.pop("blank", ""))
        self.traced = ids_of(options.pop("traced", ""))
        configuration = configuration_of(int(voters), options)
        disks = {name: options.pop(name) for name in [*options] if name.startswith("id")}
        defaults = Config()
        config = Config(
            **{
                name: type(getattr(defaults, name) or 0)(int(text))
                for name, text in options.items()
            }
        )
        mark = SnapshotMark(configuration=configuration)
        for node_id in [m.node_id for m in configuration.members] + blank:
            terms = [int(term) for term in disks.get(f"id{node_id}.log", "").split(",") if term]
            term = int(disks.get(f"id{node_id}.term", max(terms, default=0)))
            restored = Restored(
                node_id=node_id,
                incarnation=1,
                hard_state=HardState(term),
                snapshot=None if node_id in blank else mark,
                entries=entries(*terms),
            )
            self.enter(restored, config)

    def do_pass(self, duration):
        """Time passes, and no timer fires: a pause of everything."""
        self.pass_time(duration_of(duration))

    def pass_time(self, duration_us):
        self.now += duration_us
        for host in self.hosts.values():
            host.now = self.now

    def do_tick(self, ids=""):
        """Time passes until a node's deadline, and its timer fires; the others' do not."""
        for host in self.chosen(ids):
            self.pass_time(max(0, host.deadline - self.now))
            host.handle(TimerFired())

    def do_campaign(self, node):
        """All leaders have been silent for long, and this node is the first to notice."""
        self.pass_time(max(host.config.election_timeout_max_us for host in self.hosts.values()))
        self.do_tick(node)

    def do_elect(self, node):
        """`campaign`, then `settle`, then a heartbeat that settles."""
        self.do_campaign(node)
        self.do_settle()
        self.do_tick(node)
        self.do_settle()

    def do_run(self, duration):
        """Time passes, timers fire, and everything settles at once after each."""
        end = self.now + duration_of(duration)
        while True:
            living = [host for host in self.hosts.values() if host.node.deadline is not None]
            due = min(living, key=lambda host: (host.deadline, host.id), default=None)
            if due is None or due.deadline > end:
                self.pass_time(end - self.now)
                return
            self.do_tick(due.name)
            self.do_settle()

    # --- commands: the network -----------------------------------------------------------

    def do_deliver(self, *wanted):
        """Deliver what is wanted now, not what comes of it. Whether there was anything."""
        self.collect()
        held = [one for one in self.letters if any(all(map(one.fits, held)) for held in self.held)]
        self.letters = [letter for letter in self.letters if letter not in held]
        taken = self.take(wanted)
        self.letters = held + self.letters
        for letter in taken:
            if letter.to in self.hosts:
                self.hosts[letter.to].receive(letter.sender, letter.message)
        return bool(taken)

    def do_drop(self, *wanted):
        for letter in self.take(wanted):
            sender, to = words.of_node(letter.sender), words.of_node(letter.to)
            self.trace.append(f"lost: {sender} -> {to} {words.of_message(letter.message)}")

    def do_duplicate(self, *wanted):
        self.collect()
        self.letters += [attrs.evolve(one) for one in self.letters if all(map(one.fits, wanted))]

    def do_hold(self, *wanted):
        self.held.append(wanted)

    def do_release(self):
        self.held.clear()

    def do_partition(self, *groups):
        """`partition id1,id2 id3`: nothing passes between the groups; a node may be in two."""
        self.groups = [set(ids_of(group)) for group in groups]

    def do_heal(self):
        self.groups = []

    def do_settle(self):
        """Work and deliver until nothing is left but what is held; no time passes."""
        for _ in range(1000):
            worked = [host.work() for host in self.hosts.values()]
            if not any([*worked, self.do_deliver()]):
                return
        raise AssertionError("the cluster talks for ever")

    # --- commands: a node's own world ----------------------------------------------------

    def do_write(self, node, writes=None):
        self.hosts[id_of(node)].written(writes=None if writes is None else int(writes))

    def do_apply(self, ids=""):
        for host in self.chosen(ids):
            host.apply()

    def do_work(self, ids=""):
        for host in self.chosen(ids):
            host.work_all()

    def do_crash(self, node):
        """It loses what is not on its disk; what it has sent may still arrive."""
        self.collect()
        self.crashed[id_of(node)] = self.hosts.pop(id_of(node))

    def do_restart(self, node):
        former = self.crashed.pop(id_of(node))
        self.enter(former.on_restored, former.config, former.disk)

    def do_gone(self, dead, ids=""):
        """All nodes, or those named, are told that its process is dead."""
        for host in self.chosen(ids):
            host.handle(PeerGone(id_of(dead)))

    def do_disk(self, node, what):
        host = self.hosts[id_of(node)]
        if what in ("full", "room"):
            host.handle(DiskSpaceChanged(has_room=what == "room"))
        elif what == "fails":
            host.fail()
        else:
            host.disk_is_stuck = {"stuck": True, "well": False}[what]

    # --- commands: requests --------------------------------------------------------------

    def do_propose(self, node, *commands):
        self.hosts[id_of(node)].propose(*map(str.encode, commands))

    def do_read(self, node, policy="index"):
        host = self.hosts[id_of(node)]
        host.execute(lambda request_id: ReadRequested(request_id, ReadPolicy(policy)))

    def do_change(self, node, *changes):
        self.hosts[id_of(node)].change(*map(change_of, changes))

    def do_transfer(self, node, to=None):
        target = None if to is None else id_of(to)
        self.hosts[id_of(node)].execute(lambda request_id: TransferRequested(request_id, target))

    def do_snapshot(self, node):
        self.hosts[id_of(node)].request_snapshot()

    def do_force(self, node, survivors):
        ids = tuple(ids_of(survivors))
        self.hosts[id_of(node)].execute(lambda request_id: ConfigurationForced(request_id, ids))

    # --- commands: a look ----------------------------------------------------------------

    def do_status(self, ids=""):
        for host in self.chosen(ids):
            status = host.status
            self.trace.append(
                f"{host.name}@{status.current_term} {status.role.value}"
                f" leader={words.of_node(status.leader)} vote={words.of_node(status.voted_for)}"
                f" last={status.last_log} commit={status.commit_index}"
                f" applied={status.last_applied}"
                f" config={words.of_configuration(status.configuration)}"
            )

    def do_progress(self, node):
        for follower in self.hosts[id_of(node)].status.followers:
            self.trace.append(
                f"id{follower.node_id} {follower.mode.value}"
                f" match={follower.match_index} next={follower.next_index}"
            )

    def do_log(self, ids=""):
        """What is durable of each log, and the snapshot below it."""
        for host in self.chosen(ids):
            mark = host.disk.snapshot
            named = mark is not None and mark.last_included.index > 0
            below = f"snapshot={mark.last_included} " if named else ""
            log = " ".join(map(words.of_entry, host.disk.log))
            self.trace.append(f"{host.name} {below}[{log}]")
