"""What an HTTP client is told about its writes."""

import pytest
from tests.runtime.http_server import GET, PUT, run

from ringwise.runtime import http

BATCH = b"POST /api/v1/batch/put HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"


@pytest.mark.parametrize(("head", "body"), [(PUT, b"v"), (BATCH, b'{"items":[{"key":"k","value":"v"}]}')])
def test_an_applied_write_is_not_refused_for_the_memory_of_its_answer(head, body, monkeypatch):
    monkeypatch.setattr(http._Memory, "_has_room", lambda _memory, size: size <= len(body))

    async def test(port):
        status, _, _ = await port.request(head + b"Content-Length: %d\r\n\r\n%b" % (len(body), body))
        assert b"k" in port.node.records and status == 200
        assert (await port.request(GET))[0] == 503

    run(test)


def test_a_deletion_that_finds_nothing_does_what_del_does():
    async def test(port):
        assert (await port.request(GET.replace(b"GET", b"DELETE")))[0] == 204
        assert port.node.log[-1][:2] == ("delete", b"k")

    run(test)
