"""Options, the TOML file and the layout of a same-machine cluster, without starting anything."""

from __future__ import annotations

import socket
import threading
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from harness.ports import free_ports

from ringwise import __version__
from ringwise.admin.node_client import Credentials, NodeClient, NodeError, UnreachableError
from ringwise.admin.supervision import processes
from ringwise.admin.supervision.dev_layout import Layout
from ringwise.admin.supervision.processes import ProcessSupervisor, usable_cores
from ringwise.admin.supervision.supervisor import DevSupervisor
from ringwise.cli import cli
from ringwise.core.cluster.formats import RELEASE_BEFORE
from ringwise.core.gossip.presets import PRESETS
from ringwise.runtime import serve as serve_module
from ringwise.runtime.settings import MEMBERSHIPS, Settings, StartError, machine_memory_mb


@pytest.fixture
def served(monkeypatch: pytest.MonkeyPatch) -> list[Settings]:
    """What `ringwise serve` would have run with."""
    runs: list[Settings] = []

    def run(settings: Settings, _gather: object) -> int:
        runs.append(settings)
        return 0

    monkeypatch.setattr(serve_module, "run", run)
    return runs


def serve(*arguments: str, code: int = 0) -> str:
    result = CliRunner().invoke(cli, ["serve", *arguments])
    assert result.exit_code == code, result.output
    return result.output


def test_serve_has_the_documented_defaults(served: list[Settings]) -> None:
    serve()
    (settings,) = served
    assert settings.memtable_mb <= 512 and settings.memtable_mb + settings.cache_mb < machine_memory_mb() // 4
    expected = Settings(data_dir=Path.cwd() / "data" / "n1")
    assert replace(settings, memtable_mb=expected.memtable_mb, cache_mb=expected.cache_mb) == expected


@pytest.mark.parametrize(
    ("words", "expects_rack"),
    [([], False), (["--rack="], True), (["--rack", "", "--stop-with-stdin"], False), (["--expects-rack"], True)],
)
def test_an_empty_rack_is_noticed_unless_a_supervisor_passes_its_default_on(served, words, expects_rack) -> None:
    serve(*words)
    assert serve_module._node_config(served[0]).expects_rack == expects_rack


def test_a_supervisor_tells_its_processes_of_an_empty_rack(monkeypatch, tmp_path) -> None:
    async def run(supervisor):
        supervisor._add_processes()
        return 3 if "--expects-rack" in supervisor._nodes[1].arguments else 4

    monkeypatch.setattr(ProcessSupervisor, "run", run)
    serve("--processes", "1", "--data-dir", str(tmp_path), "--rack=", code=3)
    serve("--processes", "1", "--data-dir", str(tmp_path), code=4)


def test_the_command_line_wins_over_the_file(served: list[Settings], tmp_path: Path) -> None:
    config = tmp_path / "node.toml"
    config.write_text(
        'name = "n7"\ndata-dir = "/srv/ringwise"\nport = 7000\nsync = "batch"\njoin = "10.0.0.1:9379"\n'
        'membership = "wan"\n'
    )
    serve("--config", str(config), "--port", "7001")
    (settings,) = served
    assert (settings.name, settings.data_dir, settings.sync) == ("n7", Path("/srv/ringwise"), "batch")
    assert settings.membership == "wan"
    assert (settings.port, settings.join) == (7001, ("10.0.0.1", 9379))


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("porte = 1\n", "unknown key 'porte'"),
        ('data-dir = "a"\ndata_dir = "b"\n', "'data-dir' and 'data_dir' are the same setting"),
        ('data-dir = "~no-such-user/volume"\n', "unknown user"),
        ('data-dir = "$HOME/volume"\n', "a variable"),
        ("port = \n", "Invalid value"),
        ("port = 0\n", "0 is not in the range"),
        ('sync = "sometimes"\n', "sometimes"),
        ('membership = "moon"\n', "moon"),
        ('join = "nowhere"\n', "is not HOST:PORT"),
    ],
)
def test_mistakes_in_the_file_are_named(served: list[Settings], tmp_path: Path, text: str, complaint: str) -> None:
    config = tmp_path / "node.toml"
    config.write_text(text)
    assert complaint in serve("--config", str(config), code=2)
    assert not served


def test_a_tilde_is_the_home_directory_in_every_path(served: list[Settings], tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RINGWISE_SERVE_TLS_CA", "~/tls_ca")
    in_file = "data_dir", "password_file", "admin_password_file", "tls_cert"
    (tmp_path / "node.toml").write_text("".join(f'{name} = "~/{name}"\n' for name in in_file))
    serve("--config=~/node.toml", "--tls-key=~/tls_key")
    for name in (*in_file, "tls_key", "tls_ca"):
        assert getattr(served[0], name) == tmp_path / name


def test_data_in_a_folder_named_tilde_are_not_left_behind(served: list[Settings], tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    (volume := tmp_path / "~" / "volume").mkdir(parents=True)
    assert f"{volume} exists" in serve("--data-dir=~/volume", code=2)
    serve("--data-dir=./~/volume", "--password-file=./~/password")
    assert [(each.data_dir, each.password_file) for each in served] == [(volume, volume.with_name("password"))]


def test_the_port_of_cluster_clients_follows_the_port(served: list[Settings]) -> None:
    serve("--port", "7001")
    serve("--port", "7001", "--cluster-port", "7002")
    assert [settings.cluster_port for settings in served] == [10001, 7002]


def test_ports_that_cannot_be_are_refused(served: list[Settings]) -> None:
    for arguments, complaint in ((("--port", "65000"), "68000"), (("--cluster-port", "8379"), "must differ")):
        result = CliRunner().invoke(cli, ["serve", *arguments])
        assert isinstance(result.exception, StartError) and complaint in str(result.exception)
    assert not served


def test_processes_get_ports_and_directories_of_their_own(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    started: list[ProcessSupervisor] = []

    async def run(supervisor: ProcessSupervisor) -> int:
        supervisor._add_processes()
        started.append(supervisor)
        return 3

    monkeypatch.setattr(ProcessSupervisor, "run", run)
    config = tmp_path / "node.toml"
    config.write_text("processes = 2\ncache-mb = 101\n")
    serve("--config", str(config), "--data-dir", str(tmp_path), "--join", "10.0.0.1:9379", code=3)
    first, second = (" ".join(process.arguments) for process in started[0]._nodes.values())
    assert f"--data-dir {tmp_path / 'p1'} " in first and f"--data-dir {tmp_path / 'p2'} " in second
    assert "--join 10.0.0.1:9379" in first and "--join 127.0.0.1:9379" in second
    assert "--port 7379 --http-port 8379 --peer-port 9380 --cluster-port 10380" in second
    assert "--cache-mb 51" in second and "--expect 2" in second and "--processes" not in second

    mapped = ["--host", "::", "--advertise", "[fd00::1]:19379", "--advertise-clients", "db:17379"]
    serve("--config", str(config), "--data-dir", str(tmp_path), *mapped, code=3)
    second = " ".join(started.pop()._nodes[2].arguments)
    assert "--advertise [fd00::1]:19380 --advertise-clients db:17379 --join [::1]:9379" in second

    serve("--processes", "auto", "--data-dir", str(tmp_path), code=3)
    assert 0 < len(started[1]._nodes) <= usable_cores()
    assert "neither a number" in serve("--processes", "0", code=2)
    assert "--name is for one node" in serve("--processes", "2", "--name", "n1", code=2)


@pytest.mark.parametrize(
    ("cores", "memory_mb", "members", "count"),
    [(2.5, 8192, 0, 2), (0.5, 100, 0, 1), (64, 1300, 0, 5), (1, 512, 6, 6)],
)
def test_auto_follows_the_limits_of_a_container_but_starts_all_members(
    monkeypatch, tmp_path, cores, memory_mb, members, count
):
    async def run(supervisor):
        supervisor._add_processes()
        assert len(supervisor._nodes) == count
        return 3

    def summary_of(directory):
        return SimpleNamespace(is_former=False, is_member=int(directory.name[1:]) <= members)

    monkeypatch.setattr("os.process_cpu_count", lambda: 64)
    monkeypatch.setattr(processes, "core_limits", lambda: [cores])
    monkeypatch.setattr(processes, "machine_memory_mb", lambda: memory_mb)
    monkeypatch.setattr(processes, "summary_of", summary_of)
    monkeypatch.setattr(ProcessSupervisor, "run", run)
    (tmp_path / "node.toml").write_text('processes = "auto"')
    serve("--config", str(tmp_path / "node.toml"), "--data-dir", str(tmp_path), code=3)


def test_addresses_may_be_ipv6(served: list[Settings]) -> None:
    serve("--join", "[::1]:9379")
    serve("--advertise", "fd00::1", "--advertise-clients", "[fd00::2]:7000")
    assert served[0].join == ("::1", 9379)
    assert (served[1].advertise, served[1].advertise_clients) == (("fd00::1", None), ("fd00::2", 7000))


def test_seeds_may_be_repeated_or_listed(served: list[Settings], tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "node.toml").write_text('join = ["a:1", "b:2"]')
    serve("--join", "a:1", "--join", "b:2,a:1")
    serve("--config", str(tmp_path / "node.toml"))
    monkeypatch.setenv("RINGWISE_SERVE_JOIN", "a:1, b:2")
    serve()
    assert [settings.seeds for settings in served] == [(("a", 1), ("b", 2))] * 3


def test_variables_stand_between_the_file_and_the_command_line(served: list[Settings], tmp_path, monkeypatch) -> None:
    (tmp_path / "node.toml").write_text("expect = 2\nreplicas = 2\nweight = 2")
    variables = {
        "CONFIG": tmp_path / "node.toml",
        "EXPECT": 5,
        "REPLICAS": 5,
        "MULTI": "false",
        "INSECURE": 1,
        "PROT": 1,
    }
    for name, value in variables.items():
        monkeypatch.setenv(f"RINGWISE_SERVE_{name}", str(value))
    assert "RINGWISE_SERVE_PROT names no option" in serve("--expect", "7")
    (settings,) = served
    assert (settings.expect, settings.replicas, settings.weight, settings.multi, settings.insecure) == (
        7,
        5,
        2,
        False,
        True,
    )


def test_variables_of_clients_and_of_kubernetes_do_not_move_a_node(served: list[Settings], monkeypatch) -> None:
    serve()
    for name, value in {"PORT": "7400", "HOST": "db", "PASSWORD_FILE": "x", "SERVE_PORT": "tcp://10.96.0.7:1"}.items():
        monkeypatch.setenv(f"RINGWISE_{name}", value)
    serve()
    assert served[0] == served[1]


def test_a_variable_that_lacks_serve_in_its_name_is_named(served: list[Settings], monkeypatch) -> None:
    for name, value in {"DATA_DIR": "/data", "SERVE_DATA_DIR": "/of/the/image", "PORT": "7400"}.items():
        monkeypatch.setenv(f"RINGWISE_{name}", value)
    told = serve()
    assert "RINGWISE_DATA_DIR; it reads RINGWISE_SERVE_DATA_DIR" in told and "RINGWISE_PORT; it reads" in told
    assert (served[0].data_dir, served[0].port) == (Path("/of/the/image"), 7379)
    assert not serve("--data-dir", "/data", "--port", "7400")


def test_the_variables_of_a_healthy_pod_bring_no_warning(served: list[Settings], monkeypatch) -> None:
    of_kubernetes = {"SERVICE_HOST": "10.96.0.7", "PORT": "tcp://10.96.0.7:7379", "HTTP_PORT": "tcp://10.96.0.8:8379"}
    of_the_chart = {"SERVE_HOST": "0.0.0.0", "HOST": "pod-0.ringwise", "PASSWORD_FILE": "admin", "TLS_CA": "ca.crt"}
    for name, value in (of_kubernetes | of_the_chart).items():
        monkeypatch.setenv(f"RINGWISE_{name}", value)
    assert not serve("--password-file", "password", "--tls-ca", "ca.crt")
    assert (served[0].host, served[0].port, served[0].http_port) == ("0.0.0.0", 7379, 8379)


@pytest.mark.parametrize(("value", "port"), [("7400", 7400), ("tcp://10.96.0.7:7400", 7379)])
def test_a_client_ignores_the_port_that_kubernetes_exports(monkeypatch, value: str, port: int) -> None:
    monkeypatch.setenv("RINGWISE_PORT", value)
    assert cli.get_command(None, "status").make_context("status", []).params["port"] == port


@pytest.mark.parametrize("name", ["", "two words", "two\nlines", "n" * 65])
def test_a_name_is_one_word(served: list[Settings], name: str) -> None:
    assert "a name has 1 to 64 letters" in serve("--name", name, code=2)
    assert not served


def test_ports_names_and_directories_count_up(tmp_path: Path) -> None:
    layout = Layout.open(tmp_path, 3, None)
    assert [(node.name, node.port, node.http_port, node.peer_port, node.cluster_port) for node in layout.nodes()] == [
        ("n1", 7379, 8379, 9379, 10379),
        ("n2", 7380, 8380, 9380, 10380),
        ("n3", 7381, 8381, 9381, 10381),
    ]
    assert layout.node(2).data_dir == tmp_path / "n2"


def test_a_plan_is_kept_with_the_data(tmp_path: Path) -> None:
    layout = Layout.open(tmp_path, 5, 7400)
    layout.save()
    assert Layout.open(tmp_path, None, None).state == layout.state
    with pytest.raises(StartError, match="with --nodes 5"):
        Layout.open(tmp_path, 3, None)
    with pytest.raises(StartError, match="with --port 7400"):
        Layout.open(tmp_path, None, 7379)


def test_numbers_of_nodes_that_have_left_stay_free(tmp_path: Path) -> None:
    layout = Layout.open(tmp_path, 3, None)
    layout.add(4)
    layout.remove(2)
    (tmp_path / "n2").mkdir()
    (tmp_path / "n2" / "topology").touch()
    layout = Layout.open(tmp_path, 3, None)
    assert [node.name for node in layout.nodes()] == ["n1", "n3", "n4"]
    assert layout.free_nodes()[0].name == "n5", "the directory of n2 is still there"
    layout.remove(4)
    assert layout.state.nodes == 3 and layout.free_nodes()[0].name == "n4"


def test_only_the_first_node_of_a_new_cluster_founds_it(tmp_path: Path) -> None:
    layout = Layout.open(tmp_path, 3, None)
    assert [layout.join_address(node) for node in layout.nodes()] == [None, "127.0.0.1:9379", "127.0.0.1:9379"]
    layout.state.formed = True
    assert [layout.join_address(node) for node in layout.nodes()] == [
        "127.0.0.1:9380",
        "127.0.0.1:9379",
        "127.0.0.1:9379",
    ]


@pytest.mark.parametrize("content", ["", "{", '{"format": 1}', '{"format": 1, "nodes": "many", "port": 1}'])
def test_a_damaged_plan_is_named(tmp_path: Path, content: str) -> None:
    (tmp_path / "dev.json").write_text(content)
    with pytest.raises(StartError, match=r"dev\.json is damaged"):
        Layout.open(tmp_path, None, None)


def test_no_room_for_so_many_ports(tmp_path: Path) -> None:
    with pytest.raises(StartError, match="no room"):
        Layout.open(tmp_path, 3, 65000)


def test_no_data_centre_is_laid_out_that_would_wait_for_more_nodes(tmp_path: Path) -> None:
    with pytest.raises(StartError, match="need 6 nodes: raise --nodes, or lower --replicas"):
        Layout.open(tmp_path, 4, None, datacenters=2)
    assert len(Layout.open(tmp_path, 4, None, datacenters=2, replicas=2).nodes()) == 4


def ping(port: int) -> object:
    return NodeClient("127.0.0.1", port, Credentials()).call("PING")


@pytest.mark.parametrize(
    ("reply", "expected"),
    [(b"+PONG\r\n", b"PONG"), (b"$4\r\nab\r\n\r\n", b"ab\r\n"), (b"*2\r\n:1\r\n$-1\r\n", [1, None])],
)
def test_a_call_reads_one_reply(reply: bytes, expected: object) -> None:
    assert ping(_answering(b"%0\r\n", reply)) == expected


@pytest.mark.parametrize("release", [RELEASE_BEFORE, __version__, "1.0.0rc1", "0.8.0"])
def test_a_call_is_sent_only_to_a_node_that_runs_beside_this_version(release: str) -> None:
    hello = b"%%1\r\n+ringwise\r\n+%b\r\n" % release.encode()
    if release == "0.8.0":
        with pytest.raises(StartError, match=r"runs release 0\.8\.0"):
            ping(_answering(hello))
    else:
        assert ping(_answering(hello, b"+PONG\r\n")) == b"PONG"


def test_a_call_tells_errors_from_silence() -> None:
    with pytest.raises(NodeError, match="ERR no"):
        ping(_answering(b"%0\r\n", b"-ERR no\r\n"))
    with pytest.raises(NodeError, match="ERR too many"):  # and the connection is closed behind it
        ping(_answering(b"-ERR too many\r\n"))
    with pytest.raises(UnreachableError, match="closed the connection"):
        ping(_answering(b"%0\r\n", b"+PO"))
    with pytest.raises(UnreachableError, match="does not speak the Redis protocol"):
        ping(_answering(b"HTTP/1.1 200 OK\r\n"))
    with pytest.raises(UnreachableError, match="is it a Ringwise node"):
        ping(_answering(b"+OK\r\n"))
    with pytest.raises(UnreachableError, match="it wants TLS: name the authority"):
        ping(_answering(b"\x15\x03\x03\x00\x02\x02\x46"))
    with pytest.raises(UnreachableError, match="refused"):
        ping(free_ports())


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (("put", "k", "v"), "it may be written or not: read the key before trying again"),
        (("delete", "k"), "it may be written or not: read the key before trying again"),
        (("get", "k"), "is a node running there?"),
    ],
)
def test_a_write_that_was_not_answered_is_not_called_undone(words: tuple[str, ...], advice: str) -> None:
    listener = socket.create_server(("127.0.0.1", 0))

    def vanish() -> None:
        with listener, listener.accept()[0] as connection:
            assert b"HELLO" in connection.recv(1000)
            connection.sendall(b"%0\r\n")
            assert b"\r\nk\r\n" in connection.recv(1000)

    threading.Thread(target=vanish, daemon=True).start()
    result = CliRunner().invoke(cli, [*words, "--port", str(listener.getsockname()[1])])
    assert isinstance(result.exception, StartError) and advice in str(result.exception)
    assert "closed the connection" in str(result.exception)


def test_a_write_that_was_never_sent_is_simply_unreachable() -> None:
    result = CliRunner().invoke(cli, ["put", "k", "v", "--port", "1"])
    assert isinstance(result.exception, StartError) and "is a node running there?" in str(result.exception)


def _answering(*replies: bytes) -> int:
    """A server that answers HELLO and then PING, as far as it has replies, and closes."""
    listener = socket.create_server(("127.0.0.1", 0))

    def answer() -> None:
        with listener, listener.accept()[0] as connection:
            for command, reply in zip((b"HELLO", b"PING"), replies, strict=False):
                assert command in connection.recv(100)
                connection.sendall(reply)

    threading.Thread(target=answer, daemon=True).start()
    port: int = listener.getsockname()[1]
    return port


def test_every_preset_of_membership_is_an_option_and_no_other() -> None:
    assert set(MEMBERSHIPS) == set(PRESETS)


def test_a_trial_cluster_takes_the_limits_that_a_node_takes(
    served: list[Settings], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """`ringwise dev` has no list of its own: what it is given a node understands."""
    given: list[list[str]] = []

    async def run(supervisor: DevSupervisor, _welcome: object) -> None:
        given.append(supervisor._options)

    monkeypatch.setattr(DevSupervisor, "run", run)
    limits = ["--value-bytes-max", "5000000", "--key-bytes-max", "1000", "--memtable-mb", "32", "--no-multi"]
    result = CliRunner().invoke(cli, ["dev", "--data-dir", str(tmp_path), *limits])
    assert result.exit_code == 0, result.output
    serve(*given[0])
    (settings,) = served
    assert (settings.value_bytes_max, settings.key_bytes_max, settings.memtable_mb) == (5_000_000, 1000, 32)
    assert not settings.multi and settings.membership == "local"


def test_a_value_that_arrives_in_pieces_is_not_taken_for_an_alert_of_tls(monkeypatch):
    pieces = iter([b"%0\r\n", b"$2\r\n", b"\x15\x03\r\n"])
    monkeypatch.setattr("ringwise.client.backends.blocking.Connection._receive", lambda *_: next(pieces))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert NodeClient(*listener.getsockname(), Credentials()).call("GET", "k") == b"\x15\x03"
