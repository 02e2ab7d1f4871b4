"""Writes what `make bench` has found: docs/reference/performance.md and its plots."""

from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from string import Template

from harness import plot, repetitions, report
from harness.repetitions import Compared, Repetitions

from bench import scale_cost
from bench.uses import uses
from ringwise import __version__

PAGE = "docs/reference/performance.md"
TEMPLATE = Path(__file__).with_name("performance.md.in")
THREE = "Ringwise, 3 nodes"
SET_WAIT = "`SET`; Redis: `SET` and `WAIT 1`"
NOT_MEASURED = "Not measured in this run.\n"


@dataclass
class Findings:
    machine: dict[str, str]
    repetitions: Repetitions
    keys: int
    parts: dict[str, list[Compared]] = field(default_factory=dict)
    costs: scale_cost.Costs = field(default_factory=dict)
    errors: dict[str, str] = field(default_factory=dict)  # by part

    def crowded(self, part: str) -> list[Compared]:
        """The loads with many connections."""
        return [each for each in self.parts.get(part, []) if each.connections > 1]


def write(found: Findings, root: Path) -> None:
    def section(part: str, ratio: str, *plots: tuple[str, str, int]) -> str:
        if part not in found.parts:
            return NOT_MEASURED
        text = ""
        for figure, title, digits in plots:
            groups = {
                each.title: {own: each.median(own, figure) for own in each.results} for each in found.crowded(part)
            }
            name = f"performance-{part}-{figure.partition('_')[0]}.svg"
            (root / PAGE).with_name(name).write_text(plot.bars(title, groups, digits))
            text += f"![{title}]({name})\n\n"
        share = repetitions.others_share(found.parts[part])
        table, failures = _table(found.parts[part], ratio), _failures(found.parts[part])
        return f"{text}{table}\n{failures} Other processes took {share:.0%} of the machine.\n"

    rate, p99 = ("rate", "Requests a second, 50 connections", 0), ("p99_ms", "p99 in ms, 50 connections", 1)
    page = Template(TEMPLATE.read_text()).substitute(
        found.machine,
        version=__version__,
        repetitions=found.repetitions.count,
        seconds=f"{found.repetitions.seconds:g}",
        keys=f"{found.keys:,}",
        use_texts="\n".join(f"- **{use.title.capitalize()}:** {use.text}." for use in uses(found.keys)),
        uses=section("uses", "÷ Redis", rate, p99),
        commands=_commands(found.crowded("commands")),
        linearizable=section("linearizable", "÷ Ringwise"),
        costs=scale_cost.table(found.costs) if found.costs else NOT_MEASURED,
    )
    (root / PAGE).write_text(page.rstrip() + "\n")


def _table(found: list[Compared], ratio: str) -> str:
    """A row for each load and system, with many connections. Of a single connection it has the latency, if that was measured."""
    single = {each.title: each for each in found if each.connections == 1}
    rows = []
    for each in (each for each in found if each.connections > 1):
        for number, system in enumerate(each.results):
            rate, cpu = (f"{each.median(system, figure):,.0f}" for figure in ("rate", "cpu_us"))
            latencies = [_latency(load, system) for load in (each, single.get(each.title)) if load]
            rows.append(
                ["" if number else each.title, system, rate, f"{median(each.ratios(system)):.2f}", cpu, *latencies]
            )
    headings = ["load", "system", "a second", ratio, "CPU µs", "p50/p99 ms"] + ["with one connection"] * bool(single)
    return report.markdown_table(headings, rows)


def _latency(load: Compared, system: str) -> str:
    return "/".join(f"{load.median(system, figure):.2f}" for figure in ("p50_ms", "p99_ms"))


def _failures(found: list[Compared]) -> str:
    failed = [
        f"{each.failures(system):,} of {each.title} ({system}, {each.connections} connections)"
        for each in found
        for system in each.results
        if each.failures(system)
    ]
    return f"**Requests failed:** {'; '.join(failed)}." if failed else "No request failed."


def _commands(found: list[Compared]) -> str:
    rows = []
    for each in found:
        ratios = each.ratios(THREE)
        rates = [f"{each.median(system, 'rate'):,.0f}" for system in each.results]
        latency = [f"{each.median(THREE, figure):.2f}" for figure in ("p50_ms", "p99_ms")]
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
        rows.append([each.title, *rates, *latency, str(each.failures(THREE)), f"{median(ratios):.2f}", spread])
    headings = "command", "Redis", "Ringwise", "p50 ms", "p99 ms", "failed", "÷ Redis", "in single repetitions"
    return report.markdown_table(headings, rows) if rows else NOT_MEASURED
