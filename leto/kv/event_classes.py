"""The value of `notify-keyspace-events`, in which each letter enables one class of events."""

from typing import Final

ALL_EVENT_CLASSES: Final = "g$lshzxetd"  # the classes that `A` stands for
SPECIAL_EVENT_CLASSES: Final = "KEn"


def parse_event_classes(text: str) -> str | None:
    """Normalize a value of notify-keyspace-events as Redis does. Return None if it is invalid."""
    if not set(text) <= set(f"A{ALL_EVENT_CLASSES}{SPECIAL_EVENT_CLASSES}"):
        return None
    classes = (
        ALL_EVENT_CLASSES
        if "A" in text
        else "".join([letter for letter in ALL_EVENT_CLASSES if letter in text])
    )
    special = "".join([letter for letter in SPECIAL_EVENT_CLASSES if letter in text])
    return ("A" if classes == ALL_EVENT_CLASSES else classes) + special
