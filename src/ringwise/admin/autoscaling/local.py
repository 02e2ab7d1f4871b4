"""The provider `local`: the processes of a `ringwise dev` that runs on this machine."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from ringwise.admin.autoscaling.provider import Drain, Inventory, Provider, decode_drain
from ringwise.admin.supervision.dev_layout import Layout
from ringwise.admin.supervision.supervisor import ask
from ringwise.runtime.settings import StartError


@contextmanager
def _file_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StartError(f"{error.filename}: {error.strerror}") from error


class LocalProvider(Provider):
    """Starts nodes as `ringwise dev add` does. The process of a drained node ends by itself."""

    def __init__(self, directory: Path, port: int) -> None:
        """Raises StartError unless the dev cluster in `directory` has a node on `port`, the port that is observed."""
        self._directory = directory
        self._note = directory / "drain.json"
        if not (directory / "dev.json").exists():
            raise StartError(f"{directory} has no cluster of 'ringwise dev'; choose another --data-dir or --provider")
        ports = [node.port for node in self._layout().nodes()]
        if port not in ports:
            raise StartError(
                f"the cluster in {directory} has no node on port {port}; say --port {ports[0]}, or another --data-dir"
            )

    @_file_errors()
    def inventory(self) -> Inventory:
        note = self._note.read_text() if self._note.exists() else ""
        return Inventory([node.name for node in self._layout().nodes()], decode_drain(note, str(self._note)))

    @_file_errors()
    def add(self, count: int) -> None:
        self._note.unlink(missing_ok=True)
        for _ in range(count):
            ask(self._directory, "add", None)

    @_file_errors()
    def note_drain(self, drain: Drain) -> None:
        self._note.write_bytes(msgspec.json.encode(drain))

    @_file_errors()
    def release(self, node: str) -> None:
        layout = self._layout()
        number = int(node.removeprefix("n"))
        if number in layout.state.numbers:  # the supervisor drops it when its process has ended
            raise StartError(f"{node} has left, but 'ringwise dev' has not seen its process end yet")
        directory = layout.node(number).data_dir
        if directory.exists():  # while it does, no new node can have this number
            shutil.rmtree(directory)
        self._note.unlink()

    def _layout(self) -> Layout:
        return Layout.open(self._directory, None, None)
