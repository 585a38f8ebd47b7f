"""The declarations of PUBLISH and SPUBLISH, which the state machine executes itself."""

from leto.kv.commands.table import CommandGroup

command = CommandGroup("pubsub")
command(
    "PUBLISH channel message",
    "write pubsub fast; 2.0.0",
    "Post a message to a channel",
    differs="Reaches the subscribers on all nodes, but the answer counts only those on this node. In a script it counts those on the leader, and directly in a session it is 0. Other shards get the message later and at most once, so a client there may get a message that was published just before it subscribed, or miss one that was published just before it unsubscribed. A node that receives a snapshot may have missed messages, so it closes the connections of its subscribers.",
)
command(
    "SPUBLISH shardchannel message",
    "write pubsub fast; 7.0.0",
    "Post a message to a shard channel",
    differs="Like PUBLISH, for clients that have sent SSUBSCRIBE.",
)
