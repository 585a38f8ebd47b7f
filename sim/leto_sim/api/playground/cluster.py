"""The playground's cluster: three simulated servers that a visitor's actions control.

The page's JavaScript calls `do`, `advance` and `state` in a Web Worker, so actions and state are
plain data.

Each action is stored with the number of scheduler steps before it. A visit can therefore be
replayed exactly from its seed and its actions, which the page puts into its URL.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from random import Random
from typing import Final, TypeAlias

from leto.raft import Config
from leto_sim.api.playground.narration import explain_change, explain_message, label_entry
from leto_sim.api.playground.planted_bug import votes_ignore_logs
from leto_sim.api.playground.terminal import Terminal
from leto_sim.api.simulated_cluster import SimulatedCluster
from leto_sim.lincheck.history import Json
from leto_sim.nemesis.operator import MEMBERS_MAX
from leto_sim.reports.text import NodeSummary
from leto_sim.reports.view.recording import MessageFlight, Recording
from leto_sim.systems.servers.clients.redis_client import ClientBehaviour
from leto_sim.systems.servers.clients.workloads import RedisWorkload
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.world.result import RunResult, SimulationFailed
from leto_sim.world.time import MS, SECOND
lazy from leto_sim.systems.servers.cluster import ServerCluster

_CONFIG: Final = Config(  # slow elections to watch, and a short log to force snapshots
    heartbeat_interval_us=250 * MS,
    election_timeout_min_us=1_500 * MS,
    election_timeout_max_us=3_000 * MS,
    trailing_entries=5,
)
_TERMINAL_BEHAVIOUR: Final = ClientBehaviour(
    think_us=1 * MS,
    idle_us=50 * MS,
    patience_us=86_400 * SECOND,
    hurry_chance=0.0,
    leave_chance=0.0,
    follows=False,
)
_SLOW_DISK_US: Final = 5 * SECOND
_FILE_TAIL_BYTES: Final = 256  # how much of each file's end is shown
_LOST_AFTER_EVENTS: Final = 40  # a message still in flight after this many is shown as lost
_ENTRIES_SHOWN: Final = 12  # at the end of each log
_FAULT_INTERVAL_US: Final = 1_500 * MS  # between two random faults
_BUSY_AFTER_VOTE_US: Final = 5 * MS  # longer than the disk write between two messages of a vote

Action: TypeAlias = Sequence[str]
"""A visitor's action and its arguments: `("type", "id1", "SET a b")`, `("kill", "id2")`."""


class Playground(SimulatedCluster):
    """A cluster of three servers with a terminal each, controlled by a visitor's actions.

    Attributes:
        actions: The visitor's actions, each with the number of scheduler steps before it.
    """

    def __init__(self, seed: int = 1) -> None:
        """Start a recorded cluster of three servers, and open a terminal for each."""
        scenario = ServerScenario(
            seed=seed, nodes=3, config=_CONFIG, workload=RedisWorkload(clients=0)
        )
        super().__init__(scenario=scenario, recorded=True)
        assert self._recording is not None, "the playground is always recorded"
        self._history: Recording = self._recording
        self._servers: ServerCluster = self._system.cluster  # type: ignore[attr-defined]  # server level
        self.seed = seed
        self.step_count = 0
        self.actions: list[tuple[int, Action]] = []
        self._failure: RunResult | None = None
        self._terminals: dict[str, Terminal] = {}
        # For each server that is cut off, the functions that restore its links.
        self._reconnectors: dict[str, list[Callable[[], None]]] = {}
        self._leaving: str | None = None  # the server whose removal is under way
        self._clock_us: float = self.now_us  # unlike `now_us`, it also moves between two steps
        self._voting_until_us = 0
        self._has_bug = False
        self._fault_rng = Random(seed)
        self._next_fault_us: int | None = None  # None while random faults are off
        # What the next call of `state` reports, and how much of the recording it has reported.
        self._terminal_output: list[Json] = []
        self._sentences: list[str] = []
        self._flights: dict[int, MessageFlight] = {}  # by their position in the recording
        self._reported_flight_count = len(self._history.flights)
        self._narrated_change_count = len(self._history.changes)
        self._narrated_summaries = {node.name: node for node in self._system.node_summaries()}
        self._open_terminals()

    # --- Time -----------------------------------------------------------------------------

    def advance(self, for_us: float, steps_max: int, busy_slowdown: int = 1) -> float:
        """Let time pass, and return how much of it remains after `steps_max` scheduler steps.

        During an election or a command, virtual time passes `busy_slowdown` times more slowly.
        """
        for _ in range(steps_max):
            if self._failure:
                return 0
            slowdown = busy_slowdown if self._is_busy else 1
            next_step_us = self._run.scheduler.queue[0][0]
            # An action takes effect at the time of the last step, which the clock may have passed.
            wait_us = max(0, next_step_us - self._clock_us) * slowdown
            if wait_us > for_us:
                self._clock_us += for_us / slowdown
                return 0
            for_us -= wait_us
            self._run_next_callback()
        return for_us

    @property
    def _is_busy(self) -> bool:
        is_voting = self._clock_us < self._voting_until_us
        return is_voting or any(terminal.is_busy for terminal in self._terminals.values())

    def next_event(self) -> None:
        """Advance until a server sends a message or changes its state, or for one second."""
        history, until_us = self._history, self.now_us + SECOND
        flight_count, change_count = len(history.flights), len(history.changes)
        while (len(history.flights), len(history.changes)) == (flight_count, change_count):
            if self.now_us >= until_us or self._failure:
                return
            self._run_next_callback()

    def replay(self, actions: Sequence[tuple[int, Action]], step_count: int) -> Iterator[float]:
        """Replay the result of `link` up to `step_count`, and periodically yield the progress."""
        for action_step_count, action in actions:
            yield from self._run_to_step(action_step_count, step_count)
            self.do(action)
        yield from self._run_to_step(step_count, step_count)

    def _run_to_step(self, step_count: int, last_step_count: int) -> Iterator[float]:
        while self.step_count < step_count and not self._failure:
            self._run_next_callback()
            if self.step_count % 1_000 == 0:
                yield self.step_count / max(step_count, last_step_count)

    def link(self) -> str:
        """Return this visit's actions as JSON, for the page's URL."""
        return json.dumps(self.actions, separators=(",", ":"))

    def _run_next_callback(self) -> None:
        """Run the scheduler's next callback, or a random fault if one is due."""
        is_fault_due = self._next_fault_us is not None and self.now_us >= self._next_fault_us
        flight_count = len(self._history.flights)
        try:
            with votes_ignore_logs() if self._has_bug else nullcontext():
                self._call_checked(
                    self._inject_random_fault if is_fault_due else self._run.scheduler.step
                )
        except SimulationFailed as error:
            self._failure = error.result
        self.step_count += 1
        self._clock_us = self.now_us
        if any(explain_message(new)[0] == "vote" for new in self._history.flights[flight_count:]):
            self._voting_until_us = self.now_us + _BUSY_AFTER_VOTE_US
        for terminal in self._terminals.values():
            terminal.show_long_wait()
        self._narrate_changes()

    # --- Visitors' actions ------------------------------------------------------------------

    def do(self, action: Action) -> None:
        """Perform an action now, and record it for replay; or say why it is not possible."""
        if self._failure:
            return
        action_name, *arguments = action
        if refusal := self._refuse(action_name, arguments[0] if arguments else None):
            self._sentences.append(refusal)
            return
        self._action_handlers[action_name](*arguments)
        self.actions.append((self.step_count, tuple(action)))
        self._open_terminals()
        self._narrate_changes()

    def _refuse(self, action_name: str, name: str | None) -> str | None:
        """Return why an action at the server `name`, if any, would do nothing now."""
        operator = self._system.operator
        if name is not None and name not in self._names:
            return f"{name} is not in the cluster."
        if action_name in {"slow disk", "snapshot"} and not self.node(str(name)).is_running:
            return f"{name} is not running."
        if action_name in {"add", "remove"} and self.leader is None:
            return "Only a leader can change the members, and there is none."
        if action_name in {"add", "remove"} and not operator.is_idle:
            return "The members change one at a time, and the last change is not complete yet."
        if action_name == "add" and len(self._names) >= MEMBERS_MAX:
            return f"The playground has room for {MEMBERS_MAX} servers."
        if action_name == "remove" and not operator.may_lose_disk(self._nemesis.machine(str(name))):
            return f"{name} stays, because the others would be no majority without it."
        return None

    @property
    def _names(self) -> Sequence[str]:
        return [machine.name for machine in self._servers.machines]

    @property
    def _action_handlers(self) -> Mapping[str, Callable[..., None]]:
        """The function that performs each kind of action, by the name that the page sends."""
        return {
            "type": self._type,
            "interrupt": self._interrupt_terminal,
            "kill": self.kill,
            "start": self.start,
            "cut off": self._cut_off,
            "reconnect": self._reconnect,
            "mend": self._repair_network,
            "reset": self._reset_connection,
            "slow disk": self._slow_disk,
            "snapshot": self._snapshot,
            "add": self._add,
            "remove": self._remove,
            "toggle faults": self._toggle_random_faults,
            "plant bug": self._plant_bug,
        }

    def _type(self, name: str, line: str) -> None:
        """Type a line into a node's terminal; print a connection error if the node is down."""
        terminal, machine = self._terminals[name], self._nemesis.machine(name)
        terminal.echo(line)
        if machine.process is None:
            terminal.write(
                f"Could not connect to Redis at {machine.client_address}: Connection refused"
            )
        else:
            terminal.type(line)

    def _interrupt_terminal(self, name: str) -> None:
        """Close a terminal's connection and open a new one, as when redis-cli is restarted."""
        self._terminals.pop(name).write("^C")
        self._servers.clients[f"terminal of {name}"].kill()

    def _slow_disk(self, name: str) -> None:
        self.stall_disk(name, _SLOW_DISK_US)
        self._sentences.append(
            f"The disk of {name} stalls for {_SLOW_DISK_US // SECOND} seconds, and stores no new"
            " entries until then."
        )

    def _snapshot(self, name: str) -> None:
        self.take_snapshot(name)
        self._sentences.append(
            f"{name} saves a snapshot, and keeps its last {_CONFIG.trailing_entries} entries for"
            " servers that are slightly behind."
        )

    def _add(self) -> None:
        self.add_node()
        name = self._names[-1]
        for cut_off_name, reconnectors in self._reconnectors.items():
            reconnectors.append(self._sever_links(cut_off_name, [name]))
        self._sentences.append(f"{name} asks to join the cluster.")

    def _remove(self, name: str) -> None:
        self.remove_node(name)
        self._leaving = name
        absent = [
            node.name
            for node in self.nodes
            if node.name != name and (not node.is_running or node.name in self._reconnectors)
        ]
        others_count = len(self._names) - 1
        has_majority = 2 * (others_count - len(absent)) > others_count
        self._sentences.append(
            f"The cluster is asked to remove {name}."
            if has_majority
            else f"The removal of {name} waits until a majority of the other servers is running"
            f" and connected. Missing: {', '.join(absent)}."
        )

    def _cut_off(self, name: str) -> None:
        if name not in self._reconnectors:
            others = [other for other in self._names if other != name]
            self._reconnectors[name] = [self._sever_links(name, others)]
        self._sentences.append(f"{name} is cut off from the other servers.")

    def _sever_links(self, name: str, others: Sequence[str]) -> Callable[[], None]:
        """Cut both directions between a server and others; return the function that undoes it."""
        return self.sever([link for other in others for link in ((name, other), (other, name))])

    def _reconnect(self, name: str) -> None:
        if name in self._reconnectors:
            self._restore_links(name)
            self._sentences.append(f"{name} is connected again.")

    def _repair_network(self) -> None:
        for name in reversed(list(self._reconnectors)):
            self._restore_links(name)
        self._sentences.append("The network is repaired.")

    def _restore_links(self, name: str) -> None:
        for reconnect in self._reconnectors.pop(name):
            reconnect()

    def _reset_connection(self, name: str, other_name: str) -> None:
        """Break the connection between two servers, which loses the messages on their way."""
        hosts = [machine.host for machine in map(self._nemesis.machine, (name, other_name))]
        self._servers.network.reset(*hosts)
        self._sentences.append(f"The connection between {name} and {other_name} breaks.")

    def _toggle_random_faults(self) -> None:
        self._next_fault_us = self.now_us if self._next_fault_us is None else None

    def _plant_bug(self) -> None:
        self._has_bug = True
        self._sentences.append("The bug is planted: servers now vote without comparing logs.")

    def _inject_random_fault(self) -> None:
        """Start or end a fault that the seed chooses, and send a write to the leader."""
        self._next_fault_us = self.now_us + _FAULT_INTERVAL_US
        rng = self._fault_rng
        stopped = [node.name for node in self.nodes if not node.is_running]
        if stopped and rng.random() < 0.6:  # noqa: PLR2004 - most crashes are short
            self.start(rng.choice(stopped))
        elif self._cut_links and rng.random() < 0.6:  # noqa: PLR2004 - and most partitions
            self._repair_network()
        elif running := self.running:
            action_name = rng.choice(("kill", "kill", "cut off"))
            self._action_handlers[action_name](rng.choice(running).name)
        if (leader := self.leader) is not None:
            self._terminals[leader.name].type("incr n")

    def _open_terminals(self) -> None:
        """Start a terminal client for each node that has none yet."""
        for machine in self._servers.machines:
            if machine.name not in self._terminals:
                terminal = Terminal(machine.name, lambda: self.now_us, self._terminal_output.append)
                name = f"terminal of {machine.name}"
                self._servers.run_client(
                    name, [machine.client_address], terminal, _TERMINAL_BEHAVIOUR
                )
                self._terminals[machine.name] = terminal

    # --- State for the page -------------------------------------------------------------------

    def state(self) -> str:
        """Return all that the page draws as JSON, with what has happened since the last call."""
        violation = self._failure and self._failure.violation
        state = {
            "seconds": self._clock_us / SECOND,
            "nodes": [self._node_as_json(summary) for summary in self._system.node_summaries()],
            "cuts": self._cut_links,
            "messages": list(self._message_updates()),
            "replies": self._terminal_output,
            "sentences": self._sentences,
            "hasFaults": self._next_fault_us is not None,
            "hasBug": self._has_bug,
            "violation": violation and [violation.title, violation.explanation],
        }
        text = json.dumps(state)
        self._terminal_output.clear()
        self._sentences.clear()
        return text

    def history_page(self) -> str | None:
        """Render the whole visit as the page of `leto-sim view`, with the violation if any."""
        return self.page(self._failure)

    @property
    def _cut_links(self) -> Sequence[tuple[str, str]]:
        """The pairs of servers between which the network is cut now."""
        return next(reversed(self._history.cuts.values()), ())

    def _narrate_changes(self) -> None:
        """Add a sentence for each change of a node that the recording has gained."""
        for change in self._history.changes[self._narrated_change_count :]:
            after = change.summary
            before = self._narrated_summaries.get(after.name, NodeSummary(after.name))
            if after.name != self._leaving or after.is_up:  # a removed server exits by itself
                self._sentences += explain_change(before, after)
            self._narrated_summaries[after.name] = after
        self._narrated_change_count = len(self._history.changes)
        if self._leaving is not None and self._leaving not in self._names:
            self._sentences.append(f"{self._leaving} has left the cluster.")
            self._leaving = None

    def _node_as_json(self, summary: NodeSummary) -> Mapping[str, object]:
        """Describe a node, with the end of its log as `[index, term, label, is durable]`."""
        machine = self._nemesis.machine(summary.name)
        node_state = next(
            state for state in self._system.operator.machine_states() if state.name == summary.name
        )
        log = node_state.memory_log or node_state.durable_state.log
        durable_ids = {entry.id for entry in node_state.durable_state.log.entries}
        deadline = node_state.status and node_state.status.election_deadline
        timer_us = deadline - machine.clock.now(self.now_us) if deadline else 0
        return {
            "name": summary.name,
            "up": summary.is_up,
            "isCutOff": summary.name in self._reconnectors,
            "role": summary.role,
            "term": summary.term,
            "votedFor": summary.voted_for,
            "commitIndex": summary.commit_index,
            "timerLeft": timer_us / _CONFIG.election_timeout_max_us,
            "snapshotIndex": log.before_log.index,
            "lastIndex": log.last.index,
            "entries": [
                [entry.id.index, entry.id.term, label_entry(entry.payload), entry.id in durable_ids]
                for entry in log.entries[-_ENTRIES_SHOWN:]
            ],
        }

    def _message_updates(self) -> Iterator[Mapping[str, object]]:
        """Yield the messages that were sent, have arrived or were lost since the last call."""
        flights = self._history.flights
        for position in range(self._reported_flight_count, len(flights)):
            flight = self._flights[position] = flights[position]
            kind, sentence = explain_message(flight)
            yield {
                "id": position,
                "source": flight.source,
                "target": flight.target,
                "kind": kind,
                "sentence": sentence,
                "text": flight.text,
            }
        self._reported_flight_count = len(flights)
        for position, flight in list(self._flights.items()):
            is_lost = self.events - flight.sent_event > _LOST_AFTER_EVENTS
            if flight.arrivals or is_lost:
                del self._flights[position]
                yield {"id": position, "hasArrived": bool(flight.arrivals)}

    def files(self, name: str) -> str:
        """Return the name, size and last bytes of each of a node's files, as JSON.

        The log's files are filled with zeros in advance, so zeros at the end are left out.
        """
        directory = self._nemesis.machine(name).directory
        files = []
        for file in directory.listing():
            content = directory.read(file.name).rstrip(b"\0")
            files.append([file.name, file.size_bytes, content[-_FILE_TAIL_BYTES:].hex(" ")])
        return json.dumps(files)
