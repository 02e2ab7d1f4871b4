"""Installs the libraries of checks/compatibility/libraries.py that are for Ruby, Java or Go, and says how their scenarios run."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path

from harness.go import GO_BUILD

ROOT = Path(__file__).resolve().parents[2]
SCENARIOS, BUILD = ROOT / "checks" / "compatibility" / "library_scenarios", ROOT / "build" / "libraries"


@cache
def ruby(file: str, *packages: str) -> list[str | Path]:
    subprocess.run([ROOT / "scripts" / "debian-packages", "ruby", *packages], check=True)
    return ["ruby", SCENARIOS / file]


@cache
def java(name: str) -> list[str | Path]:
    """The folder of this name has a pom.xml and a Scenario.java."""
    shutil.rmtree(BUILD / name, ignore_errors=True)  # Maven would leave the jars of other versions on the class path
    folder = Path(shutil.copytree(SCENARIOS / name, BUILD / name))
    subprocess.run(["mvn", "-q", "-B", "dependency:copy-dependencies"], cwd=folder, check=True)
    jars = folder / "target/dependency/*"
    return ["java", "--source", "25", "-XX:TieredStopAtLevel=1", "-cp", jars, folder / "Scenario.java"]


@cache
def go(name: str) -> list[str | Path]:
    """The folder of this name has a Go module."""
    subprocess.run([*GO_BUILD, "-o", BUILD / name, "."], cwd=SCENARIOS / name, check=True)
    return [BUILD / name]


PROGRAMS: dict[str, Callable[[], list[str | Path]]] = {
    "rails-cache": partial(ruby, "rails_cache.rb", "ruby-activesupport", "ruby-redis"),
    "redisson": partial(java, "redisson"),
    "sidekiq": partial(ruby, "sidekiq.rb", "ruby-sidekiq"),
    "spring-session": partial(java, "spring-session"),
    "valkey-go": partial(go, "valkey-go"),
}
