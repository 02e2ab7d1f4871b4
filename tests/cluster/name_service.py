"""A DNS server on loopback that can be slow or fail, and the words that make a process ask only that server. It needs root."""

import random
import socket
import struct
import threading
from contextlib import suppress

DNS_PORT = 53  # resolv.conf cannot name another one.
TYPE_A = 1
SERVER_FAILURE, NO_SUCH_NAME = 2, 3


def _bound_socket():
    """Returns one at a free address of loopback."""
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    numbers = random.SystemRandom().choices(range(2, 255), k=2)
    sock.bind(("127.153.{}.{}".format(*numbers), DNS_PORT))
    return sock


class NameService:
    def __init__(self, directory):
        self.addresses = {}
        self.delay_s = 0.0
        self.fails = False
        self._directory = directory
        self._socket, self._dead = _bound_socket(), _bound_socket()
        self._socket.settimeout(0.05)
        self._is_closed = False
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def prefix(self, dead_s=0):
        """Returns the words before a command. With `dead_s`, each lookup first waits so long for a server that is silent."""
        servers = [self._dead, self._socket] if dead_s else [self._socket]
        lines = [f"nameserver {each.getsockname()[0]}" for each in servers]
        lines += ["search .", f"options timeout:{dead_s or 30}"]
        configuration = self._directory / f"resolv-{dead_s}.conf"
        if not configuration.exists():
            configuration.write_text("\n".join(lines) + "\n")
        script = 'mount --bind "$0" /etc/resolv.conf; exec "$@"'
        return ["unshare", "--mount", "sh", "-ec", script, configuration]

    def close(self):
        self._is_closed = True
        self._thread.join()
        self._socket.close()
        self._dead.close()

    def _serve(self):
        while not self._is_closed:
            with suppress(TimeoutError):
                query, asker = self._socket.recvfrom(512)
                timer = threading.Timer(self.delay_s, self._send, (self._answer(query), asker))
                timer.daemon = True
                timer.start()

    def _send(self, answer, asker):
        with suppress(OSError):  # The test is over.
            self._socket.sendto(answer, asker)

    def _answer(self, query):
        """Returns the response to a query with one question (RFC 1035, section 4.1)."""
        labels, at = [], 12
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        question, (kind,) = query[12 : at + 5], struct.unpack_from(">H", query, at + 1)
        address = self.addresses.get(".".join(labels))
        code = SERVER_FAILURE if self.fails else NO_SUCH_NAME if address is None else 0
        records = []
        if not code and kind == TYPE_A:
            records.append(struct.pack(">HHHIH", 0xC00C, TYPE_A, 1, 0, 4) + socket.inet_aton(address))
        return query[:2] + struct.pack(">HHHHH", 0x8180 | code, 1, len(records), 0, 0) + question + b"".join(records)
