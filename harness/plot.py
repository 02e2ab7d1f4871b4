"""Bar charts as SVG."""

from collections.abc import Mapping
from html import escape

WIDTH, LABELS, BARS = 760, 290, 390
ROW, GAP, TOP = 18, 12, 40
COLOURS = "#0072b2", "#d55e00", "#009e73", "#e69f00"  # also told apart by the colour-blind


def bars(title: str, groups: Mapping[str, Mapping[str, float]], digits: int = 0) -> str:
    """A bar for each system of each group, all on one scale that begins at zero."""
    longest = max(value for group in groups.values() for value in group.values())
    parts, y = [f'<text x="10" y="22" font-size="14" font-weight="bold">{escape(title)}</text>'], TOP
    for name, group in groups.items():
        parts.append(f'<text x="10" y="{y + 12}" font-weight="bold">{escape(name)}</text>')
        for number, (system, value) in enumerate(group.items()):
            length, colour = round(BARS * value / longest), COLOURS[number % len(COLOURS)]
            parts.append(f'<text x="{LABELS - 8}" y="{y + 12}" text-anchor="end">{escape(system)}</text>')
            parts.append(f'<rect x="{LABELS}" y="{y}" width="{length}" height="{ROW - 3}" fill="{colour}"/>')
            parts.append(f'<text x="{LABELS + length + 6}" y="{y + 12}">{value:,.{digits}f}</text>')
            y += ROW
        y += GAP
    size = f'width="{WIDTH}" height="{y}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">'
    return "\n".join([head, f'<rect {size} fill="white"/>', *parts, "</svg>\n"])
