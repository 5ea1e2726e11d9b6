"""Sums up the rounds, and prints the table. The types are the format of --json."""

from __future__ import annotations

from statistics import median
from typing import TypedDict

from peers import BEST, BEST_STRICT
from timing import Counts
from works import ROWS, is_cost


class System(TypedDict):
    version: str
    promise: str


class Row(TypedDict):
    """The dictionaries have the systems' names as keys."""

    title: str
    medians: dict[str, float]
    rounds: dict[str, list[float]]
    ratios: dict[str, float | None]
    each: dict[str, Counts]


class Problem(TypedDict):
    system: str
    work: str
    round: int
    problem: str


class Report(TypedDict):
    settings: dict[str, float | str]
    machine: dict[str, float | str | None]
    systems: dict[str, System]
    rows: dict[str, Row]
    problems: list[Problem]
    seconds: int


def summary(row: str, values: dict[str, list[float]], counts: dict[str, list[Counts]],
            rivals: dict[str, list[str]]) -> Row:
    """A ratio is the median of the rounds' own ratios. Above 1, Glockwork is better."""
    def ratio(name: str) -> float | None:
        pairs = list(zip(values.get("glockwork", []), values.get(name, [])))
        pairs = [pair[::-1] if is_cost(row) else pair for pair in pairs if all(pair)]
        return median(ours / theirs for ours, theirs in pairs) if pairs and row != "stale" else None

    ratios = {name: ratio(name) for name in values if name != "glockwork"}
    best = {title: min(filter(None, map(ratios.get, names)), default=None) for title, names in rivals.items()}
    return {
        "title": ROWS[row],
        "medians": {name: median(all) for name, all in values.items()},
        "rounds": values,
        "ratios": {**ratios, **best},
        "each": {name: {key: round(median(one.get(key, 0) for one in all), 3) for key in sorted(set().union(*all))}
                 for name, all in counts.items() if any(all)},
    }


def show(report: Report, with_counts: bool) -> None:
    def cell(value: float | None) -> str:
        return "" if value is None else f"{value:,.0f}" if value >= 100 or not value else f"{value:.3g}"

    names = list(report["systems"])
    others = [name for name in ["ext4", BEST, BEST_STRICT]
              if any(row["ratios"].get(name) for row in report["rows"].values())]
    table = [["work", *names, *(f"× {name}" for name in others)]]
    for row in report["rows"].values():
        ratios = [f"{ratio:.2f}" if ratio and ratio >= 0.1 else f"{ratio:.2g}" if ratio else ""
                  for ratio in map(row["ratios"].get, others)]
        table.append([row["title"], *(cell(row["medians"].get(name)) for name in names), *ratios])
    widths = [max(map(len, column)) for column in zip(*table)]
    table.insert(1, ["-" * widths[0], *("-" * (width - 1) + ":" for width in widths[1:])])
    for first, *rest in table:
        print("|", " | ".join([first.ljust(widths[0]), *map(str.rjust, rest, widths[1:])]), "|")
    facts = ", ".join(f"{key} {value}" for key, value in {**report["settings"], **report["machine"]}.items())
    print(f"\n× is Glockwork's advantage: above 1 it is better. {facts}; took {report['seconds']} s.\n")
    for name in others:
        rates = sorted((it, key) for key, row in report["rows"].items()
                       if not is_cost(key) and (it := row["ratios"].get(name)))
        if rates:
            print(f"- × {name}: the median of {len(rates)} rates is {median(it for it, _ in rates):.2f}, "
                  f"{sum(it < 1 for it, _ in rates)} are below 1, and the lowest is {rates[0][0]:.2g} ({rates[0][1]})")
    for name, system in report["systems"].items():
        print(f"- {name} ({system['version']}): {system['promise']}")
    for key, row in report["rows"].items():
        for name, each in row["each"].items():
            if with_counts or key == "stale":
                print(f"- {key} on {name}:",
                      ", ".join(f"{kind} {count:g}" for kind, count in each.items() if count >= 0.01))
    for problem in report["problems"]:
        print("- FAILED: {work} on {system}, round {round}: {problem}".format(**problem))
