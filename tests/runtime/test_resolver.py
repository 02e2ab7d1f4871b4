"""Lookups that are slow, fail or change their answer.

tests/cluster/faults/test_dns.py has real nodes and the system's resolver.
"""

import asyncio
import socket
import threading

import pytest
import uvloop
from tests.runtime.helpers import until

from ringwise.runtime import resolver as resolving
from ringwise.runtime.resolver import Resolver


class NameService:
    def __init__(self):
        self.answer, self.asked = ["10.0.0.1"], []
        self.is_answering = threading.Event()
        self.is_answering.set()

    def look_up(self, host):
        self.asked.append(host)
        self.is_answering.wait()
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer


@pytest.fixture
def service(monkeypatch):
    service = NameService()
    monkeypatch.setattr(resolving, "look_up", service.look_up)
    yield service
    service.is_answering.set()


def run(scenario):
    async def main():
        await scenario(Resolver(asyncio.get_running_loop()))

    uvloop.run(main())


def test_an_address_needs_no_lookup(service):
    async def scenario(resolver):
        assert await resolver.resolve("::1") == resolver.known("::1") == ["::1"]
        assert not service.asked

    run(scenario)


def test_the_last_address_serves_during_one_slow_lookup_and_the_new_one_after_it(service, monkeypatch, caplog):
    monkeypatch.setattr(resolving, "SLOW_S", 0.05)

    async def scenario(resolver):
        await resolver.resolve("n1")
        service.is_answering.clear()
        service.answer = ["10.0.0.2"]
        for _ in range(3):
            assert await resolver.resolve("n1") == resolver.known("n1") == ["10.0.0.1"]
        await until(lambda: len(service.asked) == 2)
        assert caplog.text.count("DNS has not answered") == 1
        service.is_answering.set()
        await until(lambda: resolver.known("n1") == ["10.0.0.2"])
        assert len(service.asked) == 2

    run(scenario)


def test_a_quick_answer_is_used_at_once_a_failure_changes_nothing_and_an_unknown_name_has_no_address(
    service, monkeypatch, caplog
):
    monkeypatch.setattr(resolving, "PATIENCE_S", 60.0)

    async def scenario(resolver):
        await resolver.resolve("n1")
        service.answer = ["10.0.0.2"]
        assert await resolver.resolve("n1") == ["10.0.0.2"]
        service.answer = socket.gaierror(socket.EAI_AGAIN, "try again")
        assert await resolver.resolve("n1") == ["10.0.0.2"]
        assert "dns_trouble" in caplog.text
        service.answer = socket.gaierror(socket.EAI_NONAME, "not known")
        with pytest.raises(OSError, match="DNS has no address for it: not known"):
            await resolver.resolve("n1")

    run(scenario)


def test_lookups_that_hang_are_limited_and_hold_neither_other_threads_nor_the_stop(service):
    async def scenario(resolver):
        service.is_answering.clear()
        await resolver.wait_for_first([f"n{number}" for number in range(100)], timeout_s=0)
        await until(lambda: len(service.asked) == resolving.THREADS_MAX)
        assert await asyncio.to_thread(len, service.asked) == resolving.THREADS_MAX
        assert await asyncio.get_running_loop().getaddrinfo("localhost", 1)
        resolver.close()

    run(scenario)
