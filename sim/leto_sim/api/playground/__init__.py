"""The simulated cluster behind the playground, a web page on which visitors try out Raft.

`cluster` is the interface for the page's JavaScript. `terminal` imitates redis-cli, `narration`
explains messages and state changes in sentences, and `planted_bug` has the bug of the last lesson.
"""

from leto_sim.api.playground.cluster import Playground

__all__ = ["Playground"]
