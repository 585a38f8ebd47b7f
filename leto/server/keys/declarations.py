"""Declarations of the commands that only the key-value frontend serves.

Every node imports this module, even an embedded node, which imports nothing else from this package.
So the command table is complete in every process, and ACL rules mean the same everywhere.
"""

from leto.kv import CommandGroup, Kind

transaction_command = CommandGroup("transactions", kind=Kind.CONNECTION)
transaction_command("MULTI", "noscript loading stale fast allow_busy; 1.2.0", "Begin a transaction")
transaction_command("EXEC", "noscript loading stale; 1.2.0", "Perform a transaction")
transaction_command(
    "DISCARD", "noscript loading stale fast allow_busy; 2.0.0", "Cancel a transaction"
)
transaction_command(
    "WATCH key ...",
    "noscript loading stale fast allow_busy; RO; 2.2.0",
    "Make the next transaction depend on keys",
    differs="A key that has its old value and expiry time again counts as unchanged.",
)
transaction_command(
    "UNWATCH", "noscript loading stale fast allow_busy; 2.2.0", "Forget all watched keys"
)

command = CommandGroup("server", kind=Kind.SERVER)
command(
    "ACL",
    "noscript loading stale no_multi; 6.0.0",
    "Manage users and their permissions",
    differs="Leto replicates users like keys, so LOAD and SAVE have no file. LOG shows what this node has refused.",
)
command("ACL CAT [category]", "6.0.0", "List the categories, or the commands of one")
command("ACL DELUSER username ...", "admin; 6.0.0", "Delete users")
command("ACL DRYRUN username command [arg ...]", "admin; 7.0.0", "Tell if a user may run a command")
command("ACL GENPASS [bits]", "6.0.0", "Generate a random password")
command("ACL GETUSER username", "admin; 6.0.0", "Return the rules of a user")
command("ACL LIST", "admin; 6.0.0", "List all users with their rules")
command("ACL LOAD", "admin; 6.0.0", "Load users from a file")
command("ACL LOG [count | RESET]", "admin; 6.0.0", "List what this node has refused")
command("ACL SAVE", "admin; 6.0.0", "Save users to a file")
command("ACL SETUSER username [rule ...]", "admin; 6.0.0", "Create a user or change its rules")
command("ACL USERS", "admin; 6.0.0", "List the names of all users")
command("ACL WHOAMI", "6.0.0", "Return the name of the connection's user")

command(
    "SLOWLOG",
    "admin loading stale; 2.2.12",
    "Manage the log of slow commands",
    differs="Off by default: turn it on with `CONFIG SET slowlog-log-slower-than`. The times include the time that the client waited for other nodes.",
)
command("SLOWLOG GET [count]", "2.2.12", "Return slow commands")
command("SLOWLOG LEN", "2.2.12", "Count slow commands")
command("SLOWLOG RESET", "2.2.12", "Forget slow commands")
command(
    "LATENCY",
    "admin noscript loading stale; 2.8.13",
    "Report latencies",
    differs="Off by default: turn it on with `CONFIG SET latency-monitor-threshold`. The only event is `command`.",
)
command("LATENCY DOCTOR", "2.8.13", "Describe latencies in words")
command("LATENCY GRAPH event", "2.8.13", "Draw the latencies of an event")
command("LATENCY HISTOGRAM [command ...]", "7.0.0", "Return the latency distribution of commands")
command("LATENCY HISTORY event", "2.8.13", "Return the latencies of an event")
command("LATENCY LATEST", "2.8.13", "Return the latest latency of each event")
command("LATENCY RESET [event ...]", "2.8.13", "Forget the latencies of events")
command("MODULE", "admin noscript; 4.0.0", "Manage modules", differs="Leto has no modules.")
command("MODULE LIST", "4.0.0", "List modules")
