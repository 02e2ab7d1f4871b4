"""Applications that use up the connections of a node do not keep out its admins (P3)."""

import asyncio

import pytest
import uvloop
from tests.runtime.own_node import own_node


@pytest.mark.parametrize("greeting", ["AUTH app", "PING"])
def test_an_admin_gets_into_a_full_node(tmp_path, greeting):
    for name in ("app", "root"):
        (tmp_path / name).write_text(name)
    files = {"admin_password_file": tmp_path / "root", "password_file": tmp_path / "app" if "app" in greeting else None}
    writers = []

    async def replies(port, *lines):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writers.append(writer)
        if lines:
            writer.write("".join(f"{line}\r\n" for line in lines).encode())
        return [await reader.readline() for _ in lines]

    async def main():
        async with own_node(tmp_path, clients_max=4, **files) as settings:
            try:
                for _ in range(4):
                    assert await replies(settings.port, greeting) in ([b"+OK\r\n"], [b"+PONG\r\n"])
                for _ in range(20):
                    assert await replies(settings.port, greeting) == [b"-ERR max number of clients reached\r\n"]
                    await replies(settings.port)  # a silent one
                hello = "HELLO 3 AUTH default app" if "app" in greeting else "HELLO 3"
                assert await replies(settings.port, hello) == [b"-ERR max number of clients reached\r\n"]
                kill = "CLIENT KILL ADDR {}:{}".format(*writers[0].get_extra_info("sockname"))
                assert await replies(settings.port, "AUTH root", kill) == [b"+OK\r\n", b":1\r\n"]
            finally:
                for writer in writers:
                    writer.close()

    uvloop.run(main())
