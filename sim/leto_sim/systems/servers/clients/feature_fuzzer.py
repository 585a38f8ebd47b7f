"""A simulated Redis client that sends many random commands of one feature on one connection.

Much of a feature's code runs only after an earlier command of that feature, which `command_fuzzer`
seldom draws from all commands. The general rules judge the run: each request gets one reply in
time, the server's invariants hold, and the nodes end with the same data, users and settings.
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Final

from leto.resp import Reply
from leto_sim.systems.servers.clients.redis_client import ClientRequest, RequestSource
from leto_sim.systems.servers.cluster import ServerCluster
from leto_sim.workloads.redis_grammar import RequestGenerator, parse_syntax

# In the notation of `requests.txt`. A semicolon separates commands that are sent together.
FEATURES: Final[Mapping[str, Sequence[str]]] = {
    "users": (
        "ACL SETUSER user ( rule )+ ( | | x )",
        "ACL ( DELUSER ( user | default ) | GETUSER user | USERS | SAVE )",
        "ACL DRYRUN ( user | default ) ( GET key | GET key | GET | NOSUCH )",
        "ACL GENPASS ( count | 0 | x | )",
        "ACL CAT ( read | x | )",
        "ACL LOG ( RESET | count | x | )",
    ),
    "tracking": (
        "CLIENT TRACKING ( ON | ON | OFF | x ) ( OPTIN | OPTOUT | BCAST | ) ( OPTIN | NOLOOP | x | | )",
        "CLIENT TRACKING OFF ; CLIENT TRACKING ON ( BCAST | OPTOUT ) OPTIN",
        "CLIENT TRACKING OFF ; CLIENT TRACKING ON OPTIN ; CLIENT TRACKING ON OPTOUT",
        "CLIENT TRACKING ON ( BCAST | BCAST | ) ( PREFIX ( s | st | h ) )+",
        "CLIENT ID ; CLIENT TRACKING ON ( REDIRECT ( client | client | 9999999 | x ) )+",
        "CLIENT CACHING ( YES | NO | x ) ; GET string ; GET string",
        "CLIENT ( TRACKINGINFO | CACHING ) ; CLIENT GETREDIR",
        "GET string ; SET string value",
    ),
    "pauses": (
        "CLIENT PAUSE ( count | count | -1 | x ) ( WRITE | ALL | x | )",
        "CLIENT ( UNPAUSE | UNBLOCK ( 9999999 | x ) ( TIMEOUT | ERROR | x | ) )",
        "CLIENT UNBLOCK x",
        "CLIENT PAUSE ms WRITE ; MULTI ; SELECT 2 ; SET string value ; EXEC",
        "MULTI ; CLIENT PAUSE count ; CLIENT PAUSE count ; EXEC ; PING",
        "GET",
    ),
    "monitoring": (
        "MONITOR ; PING ; CONFIG GET hz ; MONITOR ; RESET",
        "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len count",
        "CONFIG SET latency-monitor-threshold 1 ; INCR number ; PING",
        "SLOWLOG GET ( count )+",
        "INCR number ; LATENCY HISTOGRAM ; LATENCY RESET ( command | x | )",
        "CLIENT NO-TOUCH ON ; EXISTS ( ( ( ( key key )+ )+ )+ )+",
        "MULTI ; INCR number ; GET string ; EXEC",
    ),
    "settings": (
        "MULTI ; CONFIG SET ( hz count | notify-keyspace-events events | x x ) ; INCR number ; EXEC",
        f"MULTI ; SET string {'x' * 300} ; SET string {'x' * 300} ; EXEC",
        "RAFT OVERRIDE CONFIG SET ( hz 5 | hz x | slowlog-max-len 9 ) ; RAFT OVERRIDE RESET",
        "RAFT OVERRIDE ACL SETUSER default on ; RAFT OVERRIDE RESET",
        "RAFT OVERRIDE ( GET key | NOSUCH | )",
    ),
    "dumps": (
        "SET string1 value ; DUMP string1",
        "RPUSH list1 ( value )+ ; DUMP list1",
        "SELECT ( 0 | 2 )",
        "RESTORE key 0 dump REPLACE ; RESTORE key ms dump",
        "MULTI ; DEL key ; RESTORE key 0 dump REPLACE ; EXEC",
    ),
    "sentinel": (
        "SENTINEL MASTERS ; PUBLISH channel value",
        "SENTINEL MASTERS ; XREAD BLOCK ms STREAMS stream $",
        "SENTINEL MASTERS ; EVAL ( script | script_ro ) 1 string value",
    ),
    "functions": (
        "FUNCTION LOAD REPLACE library",
        "FCALL look 1 string",
        "FCALL put 1 string value",
    ),
    "blocking": (
        "XADD stream * field value",
        "XGROUP CREATE stream group 0 MKSTREAM",
        "XREAD BLOCK ms STREAMS stream ( $ | 0 )",
        "XREADGROUP GROUP group member BLOCK ms STREAMS stream >",
        "DEL stream",
    ),
}
_PIPELINE_COUNT: Final = 3
_LINES_PER_PIPELINE: Final = 4


class FeatureFuzzer(RequestSource):
    """A client that sends a few pipelines with the commands of a random feature."""

    def __init__(self, cluster: ServerCluster, rng: Random) -> None:
        super().__init__()
        self._rng = rng
        self._lines = rng.choice([*FEATURES.values()])
        self._generator = RequestGenerator(rng, cluster.latest_time_ms, (b"",))
        self._pipelines_left = _PIPELINE_COUNT

    def __call__(self) -> Sequence[ClientRequest]:
        """Return the next pipeline."""
        self._pipelines_left -= 1
        self.is_over = not self._pipelines_left
        lines = self._rng.choices(self._lines, k=_LINES_PER_PIPELINE)
        return [self._draw_request(text) for line in lines for text in line.split(" ; ")]

    def _draw_request(self, syntax_text: str) -> ClientRequest:
        request = self._generator.draw_request(parse_syntax(syntax_text))

        def keep_value(reply: Reply) -> None:
            if request[0] == b"DUMP" and isinstance(reply, bytes):
                self._generator.values_from_replies["dump"] = reply
            elif request == (b"CLIENT", b"ID") and isinstance(reply, int):
                self._generator.values_from_replies["client"] = b"%d" % reply

        return ClientRequest(request, keep_value)
