"""`leto_adapters.driving.peers`, under its name from the first release."""

from leto_adapters.driving.peers import (
    Inbox,
    free_address,
    greeting,
    hello,
    host_and_port,
    is_leading,
    listen_address,
    other_members,
)

__all__ = [
    "Inbox",
    "free_address",
    "greeting",
    "hello",
    "host_and_port",
    "is_leading",
    "listen_address",
    "other_members",
    "others",
    "where",
]


# Names from earlier releases.
others = other_members
where = listen_address
