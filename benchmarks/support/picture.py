"""SVG bar charts for the manual."""

from collections.abc import Mapping, Sequence
from html import escape

import attrs

_WIDTH, _LABELS, _LINE = 720, 170, 18
_COLOURS = ("#3b6ea5", "#d98032", "#6a9a58")


@attrs.frozen
class Bar:
    """One bar: the name of its series, and its value."""

    name: str
    share: float


def picture(title: str, groups: Mapping[str, Sequence[Bar]]) -> str:
    """Return an SVG chart with a group of bars for each label, scaled to the largest value."""
    most = max((bar.share for bars in groups.values() for bar in bars), default=1.0)
    names = list(dict.fromkeys(bar.name for bars in groups.values() for bar in bars))
    lines, y = [_text(0, 16, title, "bold")], 2 * _LINE
    for place, name in enumerate(names):
        lines += [_bar(_LABELS + place * 160, y, 10, _COLOURS[place % len(_COLOURS)])]
        lines += [_text(_LABELS + place * 160 + 16, y + 11, name)]
    y += 2 * _LINE
    for label, bars in groups.items():
        lines.append(_text(0, y + 12, label))
        for bar in bars:
            length = (_WIDTH - _LABELS - 40) * bar.share / most
            lines.append(_bar(_LABELS, y, length, _COLOURS[names.index(bar.name) % len(_COLOURS)]))
            lines.append(_text(_LABELS + length + 5, y + 12, f"{bar.share:.2f}"))
            y += _LINE
        y += _LINE // 2
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {y}"'
    style = 'font-family="sans-serif" font-size="12" fill="#333"'
    background = f'<rect width="{_WIDTH}" height="{y}" fill="#fff"/>'
    return "\n".join([f"{head} {style}>", background, *lines, "</svg>", ""])


def _text(x: float, y: float, text: str, weight: str = "normal") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" font-weight="{weight}">{escape(text)}</text>'


def _bar(x: float, y: float, length: float, colour: str) -> str:
    return f'<rect x="{x:.0f}" y="{y:.0f}" width="{length:.1f}" height="14" fill="{colour}"/>'
