"""SVG charts for the manual."""

from collections.abc import Callable, Mapping, Sequence
from html import escape
from itertools import cycle
from statistics import median

import attrs

from benchmarks.support.report import ratio

_WIDTH, _MARGIN, _LINE = 560, 12, 18
_VALUE_WIDTH, _LETTER_WIDTH = 60, 7
_COLOURS = ("#3b6ea5", "#d98032", "#6a9a58", "#8e5ea2", "#333333")
_CHART_WIDTH, _CHART_HEIGHT, _CHART_SHARE_MAX = 380, 130, 1.4  # as wide as a phone
_LEGEND_COLUMNS = 2


@attrs.frozen
class Bar:
    """One bar: the name of its series, and its value in each round."""

    name: str
    values: Sequence[float]


def picture(
    title: str,
    groups: Mapping[str, Sequence[Bar]],
    format_value: Callable[[float], str] = ratio,
) -> str:
    """Return an SVG chart with a group of bars below each label.

    A bar shows the median of its values, and a thin line their range. All bars have one scale.
    """
    all_bars = [bar for bars in groups.values() for bar in bars]
    scale = (_WIDTH - 2 * _MARGIN - _VALUE_WIDTH) / max(max(bar.values) for bar in all_bars)
    names = dict.fromkeys(bar.name for bar in all_bars)
    colours = dict(zip(names, cycle(_COLOURS)))
    lines, x, y = [_text(_MARGIN, _MARGIN + 12, title, "bold")], _MARGIN, _MARGIN + 24
    for name, colour in colours.items():
        lines += [_bar(x, y, 14, colour), _text(x + 19, y + 11, name)]
        x += 36 + _LETTER_WIDTH * len(name)
    y += _LINE
    for label, bars in groups.items():
        lines.append(_text(_MARGIN, y + _LINE + 2, label))
        y += _LINE + 8
        for bar in bars:
            typical = median(bar.values)
            ends = [(_MARGIN + scale * end(bar.values), y + 7) for end in (min, max)]
            lines += [_bar(_MARGIN, y, scale * typical, colours[bar.name]), _line(ends, "#222")]
            lines.append(_text(ends[1][0] + 6, y + 11, format_value(typical)))
            y += _LINE
    return _document(lines, y + _MARGIN)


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
