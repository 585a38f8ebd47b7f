"""A walk that tests the key-value machine against a reference model.

The machine under test has tiny thresholds, and gets the commands in every wrapping, with snapshots,
failovers and long reads in between. After each log entry it must hold the same as the reference
model, and must have reported each change to clients that watch, cache or wait for the key.
"""

from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Final

from leto.control_commands import control_command
from leto.kv import WATCH, Kind, in_database
from leto.kv.requests.envelope import CHANGE_SETTINGS, EVICT
from leto.kv.requests.transactions import watch_token_of
from leto.resp import NULL_ARRAY, ErrorReply, Reply, Request
from leto.sessions import SESSION_TTL_MS
from leto.steps import Incremental, run_steps, run_to_end
from leto_sim.runs.limits import usual_constants
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.runs.walk import Walk, action
from leto_sim.runs.walk_scenario import WalkScenario
from leto_sim.systems.layers.kv import calls
from leto_sim.systems.layers.kv.calls import ClientSession, MachineCall
from leto_sim.systems.layers.kv.case_replay import replay_case
from leto_sim.systems.layers.kv.cases import FIXTURES_CREATED_MS, load_cases, parse_case
from leto_sim.systems.layers.kv.commands import ClientCommand, CommandSource
from leto_sim.systems.layers.kv.protocol import check_reply_stream, check_request_stream
from leto_sim.systems.layers.kv.reference import (
    INVALIDATED_IN_TIME,
    MATCHES_REFERENCE,
    WAKES_WAITERS,
    Contents,
    Key,
    KeyValueReference,
    changed_keys,
    check_reply,
    read_checked_contents,
)
from leto_sim.systems.layers.kv.replay import replay_any_transcript
from leto_sim.systems.layers.kv.replicas import ENTRY_BYTES_MAX, Replicas
from leto_sim.systems.layers.kv.restrictions import GUEST, Guest, LeaderSpace, ScriptAdmission
from leto_sim.systems.layers.kv.splitting import check_split
from leto_sim.systems.layers.kv.stored_code import StoredCode
from leto_sim.systems.servers.checks.eviction import draw_eviction_settings
from leto_sim.systems.servers.clients.redis_client import strings_in
from leto_sim.world.randomness import stream
from leto_sim.world.result import PropertyViolated

WATCH_DETECTS_CHANGES: Final = "EXEC fails if a watched key has changed"
SCAN_IS_COMPLETE: Final = "a scan returns every element that was there throughout"
_START_MS: Final = FIXTURES_CREATED_MS
_SEEDS_FOR_ALL_CASES: Final = 64  # so many consecutive seeds replay each case once
_DAY_MS: Final = 86_400_000
_ARBITRARY_SCRIPT: Final = b"return {math.random(1e9), redis.call('TIME'), tostring({})}"
_DATABASE_COMMANDS: Final = ((b"FLUSHDB",), (b"FLUSHALL",))
_AWAITED_TYPES: Final = ("list", "zset", "stream")
_EVICTION_PATTERNS: Final = ("*", "*", "*1", "s*")  # of the keys that may be evicted
_ELEMENTS: Final = tuple(b"e%d" % number for number in range(24))
_SPARE_KEY: Final = b"spare"
_PLENTY_OF_SPACE: Final = LeaderSpace()


class KeyValueWalk(Walk):
    """A test run on two replicas of the key-value machine. Each `@action` is a kind of step."""

    level = "kv-walk"
    main_checks = ("replies match a reference model", "replicas agree")
    step_counts = (15, 40, 80)
    limit_choices = {  # noqa: RUF012 - never changed
        "transcript": (*[None] * 3_000, *range(1, 1_000)),
        "notifies": (None, None, 1),
        "ELEMENTS_AT_ONCE": (None, 4, 6),
        "ELEMENTS_PER_STEP": (2, 4),
        "SORTED_AT_ONCE": (None, 2),
        "BUCKET_SIZE": (None, 1, 2),
        "PACKED_DICT_BYTES_MAX": (None, 0, 12),
        "PACKED_MEMBERS_BYTES_MAX": (None, 0, 8),
        "CHUNK_LENGTH": (None, 2, 4),
        "BLOCK_RECORDS": (None, 2),
        "POPPED_MAX": (None, 1),
        "SCANNED_PER_STEP": (None, 2),
        "MERGED_PER_STEP": (None, 1),
        "EXPIRED_KEYS_PER_SWEEP": (None, 1),
        "FREED_ELEMENTS_PER_STEP": (None, 1),
        "ELEMENTS_FREED_AT_ONCE": (None, 1),
        "DELETE_BATCH_KEYS": (None, 2),
        "SNAPSHOT_CHUNK_PARTS_MAX": (None, 2),
        "RDB_CHUNK_PARTS_MAX": (None, 2),
        "TRANSACTION_REQUESTS_PER_STEP": (None, 1),
        "SCRIPT_ARGS_PER_STEP": (None, 1),
        "WRITES_AT_ONCE_BYTES": (None, 20),
        "DIRECT_VALUES_MAX": (None, 3),
        "TRANSACTION_CHUNK_BYTES": (None, 20),
        "RDB_CHUNK_BYTES": (None, 20),
        "LONG_BYTES": (None, None, 40),
        "WINDOW_BYTES": (None, 50),
        "WINDOWED_ARGUMENTS_MIN": (None, 1),
    }

    def __init__(self, scenario: WalkScenario, system: SystemUnderTest, *, traced: bool) -> None:
        """Create the reference model, the two replicas under test, and the source of commands.

        The scenario's option `notifies` enables keyspace notifications, and `transcript` selects a
        session recorded from redis-server, whose commands are sent before the random ones.
        """
        super().__init__(scenario, system, traced=traced)
        self._model = KeyValueReference(_START_MS)
        self._replicas = Replicas(_START_MS, notifies=bool(scenario.option("notifies")))
        self._commands = CommandSource(
            stream(scenario.seed, "commands"),
            scenario.option("transcript") or None,
            lambda: self._model.now_ms,
        )
        self._session: ClientSession | None = None
        self._has_library = False
        self._stored_code = StoredCode(lambda: self._model.now_ms)
        self._guest: Guest | None = None  # scripts use it once its rules have been changed
        self._free_space = _PLENTY_OF_SPACE
        self._watched: dict[Key, bytes] = {}  # with their WATCH tokens
        self._may_evict = False  # whether eviction has been configured
        self._victim_tokens: dict[Key, bytes] = {}  # chosen for eviction, with their WATCH tokens
        self._pending_read_checks: list[
            Callable[[], None]
        ] = []  # each finishes a read, and checks it
        self._unscanned: dict[Key, list[bytes]] = {}  # what a running scan has yet to return

    def start(self) -> None:
        """Replay this seed's share of the cases that were recorded from redis-server."""
        seed, rng = self.scenario.seed, stream(self.scenario.seed, "cases")
        with usual_constants():
            for line in load_cases()[seed % _SEEDS_FOR_ALL_CASES :: _SEEDS_FOR_ALL_CASES]:
                self.journal.log_event(f"a new machine replays {line}")
                replay_case(*parse_case(line), self._replicas.sandbox, rng)

    def finish(self) -> None:
        """End the transcript, swap the databases, finish the reads, and restore a snapshot.

        The restored replica then leads, and must have all keys and stored code, also a day later.
        """
        rng = Random(self.scenario.seed)
        while self._commands.recorded:
            self.send(rng)
        self.swap_databases(rng)
        self.finish_reads(rng)
        self._replicas.compare()
        self._replicas.finish_snapshot(rng)
        self.fail_over(rng)
        self._commit_and_check(self._stored_code.calls_that_run_all())
        self._advance_time(_DAY_MS)
        self._commit_and_check(self._stored_code.calls_that_run_all())

    # --- Commands ---

    @action(share=0.9, weight=6)
    def send(self, rng: Random) -> None:
        """Send one command. A read does not enter the log, and may finish after later writes.

        The reference model supplies the expected reply. A long read is `Incremental`;
        `finish_reads` completes and checks it later. A DUMP payload is kept for generating RESTORE.
        """
        command = self._draw_command(rng)
        if not command.is_read:
            self._send_entry([calls.single_call(self._model, command)])
            return
        request = in_database(command.db_index, command.request)
        reply_or_steps = self._replicas.leader.state_machine.begin_read(request, self._model.now_ms)
        expected = self._model.execute(command)
        if isinstance(reply_or_steps, Incremental):
            self._pending_read_checks.append(
                lambda: check_reply(command, run_steps(reply_or_steps.steps), expected)
            )
        else:
            check_reply(command, reply_or_steps, expected)
        if command.definition.name == "dump" and isinstance(expected, bytes):
            self._commands.generator.values_from_replies["dump"] = expected

    @action(share=0.5, weight=4)
    def script(self, rng: Random) -> None:
        """Commit one log entry that mixes random scripts and plain commands.

        A script must see the writes that precede it in the same entry.
        """
        guest = rng.choice((None, self._guest, self._guest))
        self._send_entry(
            [call for _ in range(rng.randint(1, 2)) for call in self._draw_calls(rng, guest)]
        )

    @action(share=0.2, weight=2)
    def oversized_script(self, rng: Random) -> None:
        """Send scripts with a tiny limit on the entry's size, which their writes may exceed.

        Do nothing while a recorded transcript is being sent, since its commands must all execute.
        """
        if not self._commands.recorded:
            drawn = [call for _ in range(2) for call in self._draw_calls(rng, may_fail=True)]
            self._send_entry(drawn, rng.randrange(400))

    @action(share=0.4, weight=3)
    def transaction(self, rng: Random) -> None:
        """Commit a transaction of a few random commands, which sometimes includes a script."""
        queued = [self._draw_call(rng) for _ in range(rng.randint(1, 3))]
        if not rng.randrange(4):
            queued += self._draw_calls(rng, rng.choice((None, self._guest)))
        self._send_entry([calls.transaction_call(queued)])

    @action(share=0.4, weight=3)
    def watch(self, rng: Random) -> None:
        """Watch one more key, let something happen, and run a transaction as a write and a read.

        Both must be aborted exactly if the token of a watched key has changed.
        """
        if self._commands.recorded:
            return
        rng.choice((self.send, self.set_expiry))(rng)
        recent_keys = [(0, name) for name in self._commands.generator.recent_keys]
        key = rng.choice([(0, _SPARE_KEY), *recent_keys[-1:], *self._model.contents])
        self._watched.setdefault(key, self._watch_token_of(key))
        rng.choice((self.send, self.shrink_key, self.pass_time))(rng)
        is_changed = any(self._watch_token_of(key) != old for key, old in self._watched.items())
        self.journal.log_event(f"a transaction watches {[*self._watched]}")
        count_keys = MachineCall(0, (b"DBSIZE",), _expect_success)
        request = calls.transaction_call([count_keys], self._watched).request

        def check(reply: Reply) -> None:
            """Fail unless the transaction is aborted exactly if it must be."""
            if (reply == NULL_ARRAY) != is_changed:
                raise PropertyViolated(WATCH_DETECTS_CHANGES, f"{self._watched} give {reply!r}")

        check(self._replicas.leader.state_machine.read(request, self._model.now_ms))
        self._commit_and_check([MachineCall(0, request, check)])
        if is_changed:
            self._watched = {}

    @action(share=0.4, weight=4)
    def use_session(self, rng: Random) -> None:
        """Send a write or a script in a session, or repeat an earlier one.

        A session deduplicates writes, so a repeated one must get its original reply. Register a new
        session if there is none, or if it has expired. Reads are sent outside the session.
        """
        if self._guest is not None and not self._guest.exists:
            return  # a server disconnects the clients of a deleted user
        session, now_ms = self._session, self._model.now_ms
        if session is None or now_ms - session.active_ms > SESSION_TTL_MS:
            session = self._session = self._register_session()
        if rng.randrange(2) and (repetition := session.draw_retry(rng)):
            self.journal.log_event(f"repeat {repetition.request[:5]}")
            self._send_in_session(session, repetition)
            return
        guest = None if session.user is None else self._guest
        for call in self._draw_calls(rng, guest) if rng.randrange(2) else [self._draw_call(rng)]:
            if ClientCommand(0, call.request).definition.kind is Kind.WRITE:
                self._send_in_session(session, session.wrap_call(call))
            else:
                self._send_entry([call])

    def _register_session(self) -> ClientSession:
        """Open a session, which belongs to the guest if there is one."""
        now_ms, user = self._model.now_ms, None if self._guest is None else GUEST
        registration = MachineCall(0, (b"SESSION", b"REGISTER"), _expect_success, user)
        [session_id] = self._replicas.commit([registration.logged_request], now_ms)
        assert isinstance(session_id, int), session_id
        return ClientSession(session_id, now_ms, user)

    def _send_in_session(self, session: ClientSession, call: MachineCall) -> None:
        """Send a SESSION PERFORM. It keeps the session alive, unless it is rejected."""
        [reply] = self._send_entry([call])
        if not self._free_space.explains(reply):
            session.active_ms = self._model.now_ms

    @action(share=0.3, weight=4)
    def use_stored_code(self, rng: Random) -> None:
        """Store, run or remove a few scripts and libraries, sometimes in a transaction."""
        entry = [self._stored_code.draw_call(rng) for _ in range(rng.randint(1, 3))]
        if not rng.randrange(8):  # any reply is right, but both replicas must give the same
            entry.append(MachineCall(0, (b"EVAL", _ARBITRARY_SCRIPT, b"0"), _expect_success))
        self.journal.log_event(f"{[call.request for call in entry]!r:.300}")
        self._commit_and_check(entry if rng.randrange(3) else [calls.transaction_call(entry)])

    @action(share=0.3)
    def swap_databases(self, _rng: Random) -> None:
        """Exchange the two databases, unless a recorded transcript is being sent."""
        if not self._commands.recorded:
            self._commit_command(ClientCommand(0, (b"SWAPDB", b"0", b"1")))

    @action(share=0.4, weight=2)
    def shrink_key(self, rng: Random) -> None:
        """Delete a database, a key or some of its elements, which random arguments seldom hit.

        Do nothing while a recorded transcript is being sent.
        """
        if not self._model.contents or self._commands.recorded:
            return
        db_index, name = key = rng.choice(list(self._model.contents))
        request: Request = (b"DEL", name) if rng.randrange(4) else rng.choice(_DATABASE_COMMANDS)
        if self._model.contents[key][3] in _REMOVALS and rng.randrange(3):
            self._remove_elements(rng, key)
        else:
            self._commit_command(ClientCommand(db_index, request))

    @action(share=0.5, weight=2)
    def set_expiry(self, rng: Random) -> None:
        """Let any key or hash field expire soon, so that every command meets expiry times.

        Do nothing while a recorded transcript is being sent. Item 3 of a key's content is the name
        of its type.
        """
        if self._model.contents and not self._commands.recorded:
            db_index, key_name = key = rng.choice(list(self._model.contents))
            ttl = b"%d" % rng.choice((5, 40, 4_000))
            request: Request = (b"PEXPIRE", key_name, ttl)
            if self._model.contents[key][3] == "hash" and rng.randrange(2):
                request = (b"HPEXPIRE", key_name, ttl, b"FIELDS", b"1", self._elements_of(key)[0])
            self._commit_command(ClientCommand(db_index, request))

    @action(share=0.5, weight=4)
    def replay_transcript(self, rng: Random) -> None:
        """Replay a session that was recorded from redis-server on a new machine."""
        with usual_constants():  # tiny buckets would change the order of replies
            replay_any_transcript(rng, self._replicas.sandbox, _START_MS, self.journal)

    @action(share=0.3, weight=3)
    def parse_protocol(self, rng: Random) -> None:
        """Encode random requests and replies, and parse their bytes in random chunks."""
        self.journal.log_event("requests and replies are parsed")
        check_request_stream(rng)
        check_reply_stream(rng)

    def _draw_command(self, rng: Random) -> ClientCommand:
        """Draw the next command, and log it."""
        command = self._commands.draw(rng)
        self.journal.log_event(str(command))
        return command

    def _draw_call(self, rng: Random) -> MachineCall:
        """Draw the next command, and return a call that sends it by itself."""
        return calls.single_call(self._model, self._draw_command(rng))

    def _draw_calls(
        self, rng: Random, guest: Guest | None = None, *, may_fail: bool = False
    ) -> Sequence[MachineCall]:
        """Draw a few commands, and put them into one script if scripts may call them.

        Otherwise, and sometimes anyway, return one call per command. The script is sometimes a
        Redis function, and runs as `guest` if that is given. With `may_fail`, the check allows it
        to be rejected as too large.
        """
        commands = [self._draw_command(rng) for _ in range(rng.randint(1, 4))]
        if not rng.randrange(5) or not all(map(calls.is_scriptable, commands)):
            return [calls.single_call(self._model, command) for command in commands]
        is_function = not rng.randrange(4)
        if is_function and not self._has_library:
            self._has_library = True
            self._replicas.commit([calls.LOAD_LIBRARY], self._model.now_ms)
        sender = "" if guest is None else " of the guest"
        self.journal.log_event(f"the last {len(commands)} commands are one script{sender}")
        admission = ScriptAdmission(self._free_space.growth_error)
        restrictions = (admission,) if guest is None else (guest, admission)
        return [
            calls.script_call(
                self._model, commands, restrictions, is_function=is_function, may_fail=may_fail
            )
        ]

    # --- Users, memory and eviction. These wait for the end of a recorded transcript. ---

    @action(share=0.4, weight=2)
    def change_user(self, rng: Random) -> None:
        """Change the ACL rules of the user `guest`, or delete that user; then run scripts."""
        if not self._commands.recorded:
            self._guest = self._guest or Guest()
            request = self._guest.draw_change(rng)
            self.journal.log_event(f"{request}")
            self._commit_and_check([MachineCall(0, request, _expect_success)])
            self.script(rng)

    @action(share=0.4, weight=2)
    def change_free_space(self, rng: Random) -> None:
        """Fill the leader's memory or disk, leave it a little memory, or free both; run scripts."""
        if not self._commands.recorded:
            self._free_space = LeaderSpace.draw(rng)
            self.journal.log_event(f"the leader has {self._free_space}")
            self.script(rng)

    @action(share=0.25, weight=4)
    def evict(self, rng: Random) -> None:
        """Change the settings of eviction, choose a victim, or evict those that were chosen."""
        if self._commands.recorded or not self._model.contents:
            return
        if not self._may_evict or not rng.randrange(4):
            self._may_evict = True
            request = control_command(
                CHANGE_SETTINGS, *draw_eviction_settings(rng, _EVICTION_PATTERNS)
            )
            self.journal.log_event(f"{request}")
            self._model.configure(request)
            self._commit_and_check([MachineCall(0, request, _expect_success)])
        if self._victim_tokens and rng.randrange(2):
            # Later scripts of the entry run before it is applied, but must not see the victims.
            evictions = [self._eviction_call(*victim) for victim in self._victim_tokens.items()]
            self._victim_tokens = {}
            self._send_entry([*evictions, *self._draw_calls(rng)])
        else:
            key = rng.choice(list(self._model.contents))
            self.journal.log_event(f"{key} is chosen for eviction")
            self._victim_tokens[key] = self._watch_token_of(key)
            rng.choice((self.send, self.set_expiry, self.shrink_key))(rng)

    def _eviction_call(self, key: Key, token: bytes) -> MachineCall:
        """Build an EVICT, which must delete the key exactly if that is unchanged and evictable."""
        db_index, name = key
        self.journal.log_event(f"{key} is evicted, if it is still eligible")
        is_evicted = self._model.may_evict(key) and token == self._watch_token_of(key)

        def check(reply: Reply) -> None:
            """Require success, and delete the key in the reference model if it is evicted."""
            _expect_success(reply)
            if is_evicted:
                self._model.execute(ClientCommand(db_index, (b"DEL", name)))

        return MachineCall(0, control_command(EVICT, b"%d" % db_index, name, token), check)

    def _watch_token_of(self, key: Key) -> bytes:
        """Return the leader's WATCH token for a key, which changes whenever the key does."""
        return watch_token_of(self._replicas.leader.state_machine.keyspace(key[0]), key[1])

    # --- What the reference model never sees ---

    @action(share=0.4)
    def move_and_return(self, rng: Random) -> None:
        """Move a key away and back, in one of several ways. That must change nothing.

        The ways are RENAME, COPY, MOVE, SWAPDB, and DUMP with RESTORE; each is a list of (database,
        request). Database 9 is otherwise unused. The reference model does not get these requests.
        """
        if not self._model.contents:
            return
        db_index, key = rng.choice(list(self._model.contents))
        _, expires_at_ms, _, type_name = self._model.contents[db_index, key]
        source_db, payload = b"%d" % db_index, self._read(db_index, b"DUMP", key)
        assert isinstance(payload, bytes), payload
        round_trips: list[Sequence[tuple[int, Request]]] = [
            [
                (db_index, (b"SET", _SPARE_KEY, b"overwritten", b"PX", b"7")),
                (db_index, (b"RENAME", key, _SPARE_KEY)),
                (db_index, (b"RENAME", _SPARE_KEY, key)),
            ],
            [(db_index, (b"COPY", key, _SPARE_KEY)), (db_index, (b"RENAME", _SPARE_KEY, key))],
            [(db_index, (b"MOVE", key, b"9")), (9, (b"MOVE", key, source_db))],
            [(0, (b"SWAPDB", source_db, b"9"))] * 2,
        ]
        if type_name != "stream":  # dumped for older servers, without some details of consumers
            ttl = b"%a" % (expires_at_ms or 0)
            round_trips.append([(db_index, (b"RESTORE", key, ttl, payload, b"REPLACE", b"ABSTTL"))])
        requests = [in_database(*step) for step in rng.choice(round_trips)]
        self.journal.log_event(f"the {type_name} {key!r} is moved: {requests!r:.100}")
        self._commit_and_check([MachineCall(0, request, _expect_success) for request in requests])

    @action(share=0.6, weight=2)
    def snapshot(self, rng: Random) -> None:
        """Start or continue a snapshot; the follower restores it once it is complete."""
        self.journal.log_event("a snapshot starts or continues")
        self._replicas.continue_snapshot(rng)

    @action(share=0.15, weight=0.4)
    def split(self, rng: Random) -> None:
        """Split copies of the leader's machine into two shards."""
        if self._model.contents:
            self.journal.log_event("copies of the machine are split")
            check_split(self._replicas.leader.state_machine, self._model.contents, rng)

    @action(share=0.5)
    def fail_over(self, _rng: Random) -> None:
        """Swap the roles of the leader and the follower."""
        self.journal.log_event("the follower becomes the leader")
        self._replicas.swap_roles()

    @action(share=0.7)
    def finish_reads(self, _rng: Random) -> None:
        """Complete the incremental reads that are still pending, and check their replies."""
        while self._pending_read_checks:
            self._pending_read_checks.pop()()

    @action(share=0.3, weight=2)
    def scan(self, rng: Random) -> None:
        """Scan a hash, set or sorted set, which may change between the calls.

        Fail if the scan misses an element that was there throughout. Do nothing while a recorded
        transcript is being sent. Item 3 of a key's content is the name of its type.
        """
        scannable = [key for key, content in self._model.contents.items() if content[3] in _SCANS]
        if not scannable or self._commands.recorded:
            return
        db_index, key_name = key = rng.choice(scannable)
        scan_command, cursor = _SCANS[self._model.contents[key][3]][0], b"0"
        if rng.randrange(2):
            self._add_elements(rng, key)
        self._unscanned[key] = self._elements_of(key)
        while key in self._unscanned:
            cursor, *strings = strings_in(
                self._read(db_index, scan_command, key_name, cursor, b"COUNT", b"1")
            )
            returned = strings if scan_command == b"SSCAN" else strings[::2]
            self.journal.log_event(f"{scan_command!r} of {key_name!r} gives {cursor!r} {returned}")
            missing = [element for element in self._unscanned.pop(key) if element not in returned]
            if cursor != b"0":
                self._unscanned[key] = missing
                self._disturb_scan(rng, key)
            elif missing:
                raise PropertyViolated(
                    SCAN_IS_COMPLETE, f"{scan_command!r} of {key_name!r} misses {missing}"
                )

    def _disturb_scan(self, rng: Random, key: Key) -> None:
        """Perhaps change the scanned key or another one, or move to the other replica."""
        if not rng.randrange(3):
            rng.choice((self._add_elements, self._remove_elements))(rng, key)
        elif not rng.randrange(4):
            rng.choice((self.send, self.fail_over))(rng)

    def _add_elements(self, rng: Random, key: Key) -> None:
        """Add elements to a hash, set or sorted set, which random commands keep small."""
        command, arguments_for = _ADDITIONS[self._model.contents[key][3]]
        request = [command, key[1]]
        for element in rng.sample(_ELEMENTS, rng.randint(1, len(_ELEMENTS) // 2)):
            request += arguments_for(element)
        self._commit_command(ClientCommand(key[0], tuple(request)))

    def _remove_elements(self, rng: Random, key: Key) -> None:
        """Remove some or all elements of a hash, set, sorted set or stream."""
        if elements := self._elements_of(key):
            removed = rng.sample(elements, rng.randint(1, len(elements)))
            command = _REMOVALS[self._model.contents[key][3]]
            self._commit_command(ClientCommand(key[0], (command, key[1], *removed)))

    def _elements_of(self, key: Key) -> list[bytes]:
        """Return the members, fields or entry ids of a key; empty if it is a string or a list.

        Item 3 of a key's content is the name of its type.
        """
        content = self._model.contents.get(key)
        if content is not None and content[3] == "stream":
            entries = self._model.execute(ClientCommand(key[0], (b"XRANGE", key[1], b"-", b"+")))
            assert isinstance(entries, tuple), f"XRANGE must return an array, not {entries!r}"
            return [strings_in(entry)[0] for entry in entries]
        if content is None or content[3] not in _SCANS:
            return []
        read_command, *options = _SCANS[str(content[3])][1]
        return strings_in(
            self._model.execute(ClientCommand(key[0], (read_command, key[1], *options)))
        )

    @action(share=0.7, weight=2)
    def pass_time(self, rng: Random) -> None:
        """Advance the clock, and check that expired keys vanish.

        A stale read must hide them at once, even before a log entry with the new timestamp deletes
        them. Item 3 of a key's content is the name of its type.
        """
        self._advance_time(rng.choice((1, 1, 10, 30, 500, 3_000, SESSION_TTL_MS * 2 // 5)))

    def _advance_time(self, delay_ms: int) -> None:
        """Advance the clock, check reads before the log has the new time, and then commit it."""
        self.journal.log_event(f"{delay_ms} ms pass")
        before = self._model.contents
        self._model.advance_time(self._model.now_ms + delay_ms)
        for db_index, key in [
            key for key in before if before[key][3] != "hash"
        ]:  # expired hash fields may still be visible
            request = in_database(db_index, (b"EXISTS", key))
            stale_read = self._replicas.leader.state_machine.begin_stale_read(
                request, self._model.now_ms
            )
            command = ClientCommand(db_index, (b"EXISTS", key))
            check_reply(command, run_to_end(stale_read), self._model.execute(command))
        self._check_reads_ahead_of_log(before)
        self._commit_and_check([], before=before)

    def _check_reads_ahead_of_log(self, keys: Iterable[Key]) -> None:
        """Fail if a read shows expired data, unless it would wait for the log's time."""
        machine, now_ms = self._replicas.leader.state_machine, self._model.now_ms
        for db_index, name in keys:
            for request in ((b"KEYS", name), (b"DBSIZE",), (b"HLEN", name)):
                prefixed, command = in_database(db_index, request), ClientCommand(db_index, request)
                if not machine.read_must_wait(prefixed, now_ms):
                    reply = machine.read(prefixed, now_ms)
                    check_reply(command, reply, self._model.execute(command))

    # --- Applying and checking a log entry ---

    def _read(self, db_index: int, *request: bytes) -> Reply:
        """Run a read-only command on the leader, at the time of its last log entry."""
        machine = self._replicas.leader.state_machine
        return machine.read(in_database(db_index, request), machine.unix_ms)

    def _commit_command(self, command: ClientCommand) -> None:
        """Commit and check one command, however little space the leader has."""
        self.journal.log_event(str(command))
        self._commit_and_check([calls.single_call(self._model, command)])

    def _send_entry(
        self, entry: Sequence[MachineCall], bytes_max: int = ENTRY_BYTES_MAX
    ) -> Sequence[Reply]:
        """Commit and check calls of clients, which the leader may reject for a lack of space."""
        return self._commit_and_check(entry, bytes_max, self._free_space)

    def _commit_and_check(
        self,
        entry: Sequence[MachineCall],
        bytes_max: int = ENTRY_BYTES_MAX,
        space: LeaderSpace = _PLENTY_OF_SPACE,
        before: Contents | None = None,
    ) -> Sequence[Reply]:
        """Apply calls as one log entry, check data and change notifications, and return replies.

        Beforehand, act as if clients watched every key and were blocked on it. Afterwards the data
        must equal that of the reference model, and each change must have been
        reported.

        Args:
            entry: The requests of the entry, each with the check of its reply.
            bytes_max: The limit on the size of the writes of its scripts.
            space: The leader's free space. A call that is rejected for it must have no effect.
            before: The data against which changes are detected; by default the current data.
        """
        model, leader = self._model, self._replicas.leader
        before = model.contents if before is None else before
        keys = self._commands.generator.recent_keys
        awaited_keys = dict.fromkeys(
            [*before, *((db_index, key) for key in keys for db_index in (0, 1))]
        )
        watch_tokens = {key: self._read(key[0], WATCH, key[1]) for key in before}
        for key in awaited_keys:
            leader.state_machine.add_blocking_key(*key)
        leader.state_machine.pop_ready_keys()
        leader.dirty_keys.clear()
        requests = [space.as_sent(call.logged_request) for call in entry]
        replies = self._replicas.commit(
            requests, model.now_ms, bytes_max, space.growth_error, space.headroom
        )
        for call, reply in zip(entry, replies, strict=True):
            if not space.explains(reply):
                call.check(reply)
        actual = read_checked_contents(leader.state_machine, model.now_ms)
        for key in changed_keys(model.contents, actual):
            explanation = f"{key} holds {actual.get(key)}, not {model.contents.get(key)}"
            raise PropertyViolated(MATCHES_REFERENCE, explanation)
        ready_keys = leader.state_machine.pop_ready_keys()
        for key in changed_keys(before, actual):
            is_unnoticed = key in awaited_keys and key not in ready_keys
            self._check_reported(
                key, before.get(key), watch_tokens.get(key), is_unnoticed=is_unnoticed
            )
        return replies

    def _check_reported(
        self, key: Key, old: tuple[object, ...] | None, token: Reply, *, is_unnoticed: bool
    ) -> None:
        """Fail unless a key's change was reported to clients that wait for, watch or cache it.

        Also drop the removed elements from those that a running scan of the key must return.

        Args:
            key: The database index and the name of the changed key.
            old: Its previous (value, expiry time, stream metadata, type name); None if it was
                missing.
            token: Its WATCH token from before the change.
            is_unnoticed: Whether a client was blocked on the key, and has not been woken.
        """
        new, dirty_keys = self._model.contents.get(key), self._replicas.leader.dirty_keys
        if old is not None and new is not None and old[:2] == new[:2]:
            return  # only the consumer groups of a stream have changed
        change = f"{key} changes from {old} to {new}"
        if is_unnoticed and new is not None and new[3] in _AWAITED_TYPES and old is None:
            raise PropertyViolated(WAKES_WAITERS, change)
        if token == self._read(key[0], WATCH, key[1]):
            raise PropertyViolated(WATCH_DETECTS_CHANGES, change)
        if key[1] not in dirty_keys and None not in dirty_keys:
            raise PropertyViolated(INVALIDATED_IN_TIME, change)
        if key in self._unscanned:
            missing = self._unscanned.pop(key)
            if old is not None and new is not None and old[3] == new[3]:
                remaining = self._elements_of(key)
                self._unscanned[key] = [item for item in missing if item in remaining]


# For each type: its scan command, and a read of all elements that the scan must return.
_SCANS: Final[dict[object, tuple[bytes, Request]]] = {
    "hash": (b"HSCAN", (b"HKEYS",)),
    "set": (b"SSCAN", (b"SMEMBERS",)),
    "zset": (b"ZSCAN", (b"ZRANGE", b"0", b"-1")),
}
# For each type: the command that adds elements, and its arguments for one element.
_ADDITIONS: Final[dict[object, tuple[bytes, Callable[[bytes], Request]]]] = {
    "hash": (b"HSET", lambda field: (field, b"1")),
    "set": (b"SADD", lambda member: (member,)),
    "zset": (b"ZADD", lambda member: (b"1", member)),
}
# For each type: the command that removes elements by name.
_REMOVALS: Final[dict[object, bytes]] = {
    "hash": b"HDEL",
    "set": b"SREM",
    "zset": b"ZREM",
    "stream": b"XDEL",
}


def _expect_success(reply: Reply) -> None:
    """Fail the test if a request that cannot fail has returned an error."""
    if isinstance(reply, ErrorReply):
        raise PropertyViolated(MATCHES_REFERENCE, f"a valid request returns {reply}")
