"""SVG charts for the manual."""

from collections.abc import Mapping, Sequence
from html import escape

import attrs

_WIDTH, _LABELS, _LINE = 720, 170, 18
_COLOURS = ("#3b6ea5", "#d98032", "#6a9a58", "#8e5ea2", "#333333")
_CHART_WIDTH, _CHART_HEIGHT, _CHART_SHARE_MAX = 380, 130, 1.4  # as wide as a phone
_LEGEND_COLUMNS = 2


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
    return _document(lines, y)


def curves(
    title: str, labels: Sequence[str], charts: Mapping[str, Mapping[str, Sequence[float]]]
) -> str:
    """Return line charts one below the other. Each series has one share for each label."""
    names = list(dict.fromkeys(name for series in charts.values() for name in series))
    colours = {name: _COLOURS[place % len(_COLOURS)] for place, name in enumerate(names)}
    lines = [_text(0, 16, title, "bold")]
    for place, name in enumerate(names):
        x, y = place % _LEGEND_COLUMNS * 150, 28 + place // _LEGEND_COLUMNS * _LINE
        lines += [_bar(x, y, 10, colours[name]), _text(x + 16, y + 11, name)]
    bottom, left = (len(names) // _LEGEND_COLUMNS + 2) * _LINE, 30
    step = (_CHART_WIDTH - 2 * left) / max(1, len(labels) - 1)
    xs = [left + index * step for index in range(len(labels))]

    def height_of(share: float) -> float:
        return bottom - _CHART_HEIGHT * min(share, _CHART_SHARE_MAX) / _CHART_SHARE_MAX

    for heading, series in charts.items():
        lines.append(_text(left, bottom + 3 * _LINE - 8, heading, "bold"))
        bottom += 3 * _LINE + _CHART_HEIGHT - 8
        lines += [_text(x - 8, bottom + _LINE, label) for x, label in zip(xs, labels, strict=True)]
        for share in (0, 0.5, 1):
            y = height_of(share)
            lines += [
                _text(left - 26, y + 4, f"{share:.1f}"),
                _line([(left, y), (xs[-1], y)], "#ddd"),
            ]
        for name, shares in series.items():
            lines.append(_line(list(zip(xs, map(height_of, shares), strict=True)), colours[name]))
    return _document(lines, bottom + 2 * _LINE, _CHART_WIDTH)


def _document(lines: Sequence[str], height: float, width: int = _WIDTH) -> str:
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" viewBox="0 0 {width} {height}"'
    style = 'font-family="sans-serif" font-size="12" fill="#333"'
    background = f'<rect width="{width}" height="{height}" fill="#fff"/>'
    return "\n".join([f"{head} {style}>", background, *lines, "</svg>", ""])


def _line(points: Sequence[tuple[float, float]], colour: str) -> str:
    coordinates = " ".join(f"{x:.0f},{y:.1f}" for x, y in points)
    return f'<polyline points="{coordinates}" fill="none" stroke="{colour}" stroke-width="2"/>'


def _text(x: float, y: float, text: str, weight: str = "normal") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" font-weight="{weight}">{escape(text)}</text>'


def _bar(x: float, y: float, length: float, colour: str) -> str:
    return f'<rect x="{x:.0f}" y="{y:.0f}" width="{length:.1f}" height="14" fill="{colour}"/>'
