"""The state machine of the examples: a counter. Leto needs only these three methods."""


class Counter:
    """A counter. Every node applies the same commands in the same order, and gets one value."""

    def __init__(self) -> None:
        self.value = 0

    def apply(self, command: bytes) -> bytes:
        """Add a number, and return the new value."""
        self.value += decoded(command)
        return encoded(self.value)

    def snapshot(self) -> bytes:
        """Serialize the state, so that the log can be compacted."""
        return encoded(self.value)

    def restore(self, content: bytes) -> None:
        """Replace the state with that of a snapshot."""
        self.value = decoded(content)


def encoded(number: int) -> bytes:
    """Encode a number, because Leto's commands and results are bytes."""
    return number.to_bytes(16, "big", signed=True)


def decoded(number: bytes) -> int:
    """Decode the result of `encoded`."""
    return int.from_bytes(number, "big", signed=True)
