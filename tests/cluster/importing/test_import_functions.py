"""`ringwise import` and `ringwise export` carry libraries of functions."""

import json
from contextlib import ExitStack

import pytest
import redis
from click.testing import CliRunner
from harness.redis_sources import RedisCluster, Server

from ringwise.cli import cli


def library(name, **functions):
    lines = [f"redis.register_function('{each}', function() return {value} end)" for each, value in functions.items()]
    return "\n".join([f"#!lua name={name}", *lines])


@pytest.fixture
def stack(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def source(stack, tmp_path):
    return Server(stack, tmp_path)


@pytest.fixture
def target(shared, stack):
    client = stack.enter_context(redis.Redis(port=shared.port))
    client.flushall()
    client.function_flush()
    stack.callback(client.function_flush)
    return client


@pytest.fixture
def run(shared):
    def run(*words, code=0):
        result = CliRunner().invoke(
            cli, [*words, "--port", str(shared.port)], catch_exceptions=False, standalone_mode=False
        )
        assert (result.return_value or 0) == code, result.output
        return result.stdout

    return run


def test_an_import_follows_the_libraries_of_redis(source, target, run):
    for code in (library("a", f=1), library("b", g=2, moves=3), library("c", h=4)):
        source.function_load(code)
    target.function_load(library("own", mine=5))
    assert "different: a (library)" in run("import", source.url, "--compare-only", code=4)
    assert len(target.function_list()) == 1
    assert "libraries: 3 written, 0 deleted, 3 equal" in run("import", source.url)
    assert target.fcall("moves", 0) == 3

    source.function_delete("c")
    source.function_load(library("b", g=2), replace=True)
    source.function_load(library("a", f=1, moves=6), replace=True)
    assert "libraries: 2 written, 1 deleted, 2 equal" in run("import", source.url)
    assert (target.fcall("moves", 0), target.fcall("mine", 0), len(target.function_list())) == (6, 5, 3)

    target.function_load(library("b", g=7), replace=True)
    assert "different: b (library)" in run("import", source.url, code=4)
    assert target.fcall("g", 0) == 7
    run("import", source.url, "--replace")
    assert target.fcall("g", 0) == 2


def test_a_library_that_the_cluster_refuses_is_named_and_the_rest_comes(source, target, run):
    target.function_load(library("own", f=1))
    for code in (library("clash", f=2), library("good", g=3), library("huge", h=4) + " " * 2_000_000):
        source.function_load(code)
    source.set("key", "value")
    findings = json.loads(run("import", source.url, "--json", code=3))["libraries"]["findings"]
    reasons = {each["library"]: each["reason"] for each in findings if each["finding"] == "left_out"}
    assert reasons.keys() == {"clash", "huge"} and "f already exists" in reasons["clash"]
    assert (target.fcall("f", 0), target.fcall("g", 0), target.get("key")) == (1, 3, b"value")


def test_libraries_that_the_user_may_not_list_get_a_warning_and_are_not_deleted(source, target, run):
    source.do("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@all", "-function")
    url = source.url.replace("//", "//reader:secret@")
    assert "libraries" not in run("import", url)
    source.function_load(library("a", f=1))
    run("import", source.url)
    assert "warning: the libraries of functions are not imported" in run("import", url, code=3)
    assert target.fcall("f", 0) == 1


def test_the_libraries_of_all_primaries_come_unless_they_differ(stack, tmp_path, target, run):
    nodes = RedisCluster(stack, tmp_path).nodes
    for number, node in enumerate(nodes):
        node.function_load(library("same", f=1))
        node.function_load(library("differs", g=number))
    nodes[2].function_load(library("single", h=2))
    assert "left out: differs (library): the primaries have different code" in run("import", nodes[0].url, code=3)
    assert (target.fcall("f", 0), target.fcall("h", 0), len(target.function_list())) == (1, 2, 2)


@pytest.mark.parametrize("options", [(), ("--bucket", "3")])
def test_an_export_has_the_libraries(target, run, options):
    target.function_load(library("a", f="'é'").encode("latin-1"))
    target.function_load(library("b", g=2))
    before = target.function_list(withcode=True)
    run("export", "all.jsonl", *options)
    target.function_flush()
    run("import", "all.jsonl")
    assert target.function_list(withcode=True) == before and target.fcall("f", 0) == b"\xe9"
