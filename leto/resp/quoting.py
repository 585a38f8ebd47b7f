"""Safe display of client data, such as key names, in terminals and logs.

Keys and arguments are arbitrary bytes. Printed as they are, they could forge log lines or send
control sequences to an operator's terminal.
"""

from typing import Final

DISPLAY_LENGTH_MAX: Final = 200  # characters printed of a key or value


def quote_arg(arg: bytes) -> str:
    """Format an argument as redis-cli accepts it: escaped, quoted if needed, and cut if long."""
    text = arg[: 4 * DISPLAY_LENGTH_MAX].decode("utf-8", "surrogateescape")  # 4 bytes per character
    escaped = escape_unprintable(
        text[:DISPLAY_LENGTH_MAX].replace("\\", "\\\\").replace('"', '\\"')
    )
    if not escaped or set(escaped) & set(" \"'\\"):
        escaped = f'"{escaped}"'
    return escaped if len(text) <= DISPLAY_LENGTH_MAX else f"{escaped}... ({len(arg)} bytes)"


def escape_unprintable(text: str) -> str:
    r"""Replace line breaks and all other unprintable characters by `\xNN` escapes."""
    return text if text.isprintable() else "".join(map(_escape_character, text))


def _escape_character(character: str) -> str:
    if character.isprintable():
        return character
    return "".join([f"\\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape")])
