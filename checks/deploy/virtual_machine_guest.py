"""The steps that virtual_machine.py runs as root in its guest. They change the system, so nothing else may call them."""

from __future__ import annotations

import re
from pathlib import Path

import redis

from checks.deploy.guest import PATIENCE_S, blocks_of_manual, run_steps, shell, until

PASSWORD = "correct horse"
RINGWISE = "RINGWISE_PASSWORD_FILE=/etc/ringwise/password /opt/ringwise/bin/ringwise"
TRACING = Path("/sys/kernel/tracing")
IO_SUBMIT = 2  # on arm64
MEMBERS = {f"member {number}" for number in range(1_000)}  # a large collection
BUCKETS = (0, 1)  # on lsm and on btree


def show(name: str, unit: str = "ringwise") -> str:
    return shell(f"systemctl show --value -p {name} {unit}")


def journal() -> str:
    """Returns what the unit has logged since its last start."""
    return shell("journalctl --sync; journalctl -o cat -u ringwise").rpartition("Starting ringwise.service")[2]


def client(bucket: int = 0, password: str = PASSWORD, port: int = 7379) -> redis.Redis:
    return redis.Redis("db1", port, bucket, password, socket_timeout=PATIENCE_S, decode_responses=True, retry=None)


def start(*options: str) -> None:
    common = 'host = "0.0.0.0"', 'password-file = "/etc/ringwise/password"', 'sync = "batch"', "script-ms-max = 500"
    Path("/etc/ringwise/ringwise.toml").write_text("\n".join([*common, *options]))
    shell("systemctl start ringwise")
    assert "is a member" in show("StatusText")


def stop(processes: int = 1) -> None:
    shell("systemctl stop ringwise")
    assert (show("Result"), journal().count("stopped clean=True")) == ("success", processes)


def write(tag: str) -> None:
    for each in map(client, BUCKETS):
        each.set(f"{tag}:text", "grün")
        each.sadd(f"{tag}:set", *MEMBERS)
        assert each.lock(f"{tag}:lock").acquire(blocking=False, token="mine")
        assert each.eval("return redis.call('INCRBY', KEYS[1], cjson.decode(ARGV[1]))", 1, f"{tag}:count", -5) == -5


def verify(tag: str) -> None:
    for each in map(client, BUCKETS):
        assert not each.lock(f"{tag}:lock").acquire(blocking=False)
        assert each.mget(f"{tag}:text", f"{tag}:lock", f"{tag}:count") == ["grün", "mine", "-5"]
        assert each.smembers(f"{tag}:set") == MEMBERS


def kill_and_wait(processes: int = 1) -> None:
    shell(f"kill -9 {show('MainPID')}")
    until(lambda: show("NRestarts") == "1" and show("SubState") == "running")
    until(lambda: journal().count(" ready ") == processes)


def waits_for_its_seeds() -> None:
    """Runs the manual's commands, except the first: the host has installed the wheels."""
    commands, config = blocks_of_manual("With systemd")[:2]
    Path("password").write_text(PASSWORD)
    Path("ringwise.toml").write_text(config)
    shell(commands.partition("\n")[2])
    until(lambda: show("StatusText").startswith("waiting: "))
    assert (show("ActiveState"), show("UnitFileState")) == ("activating", "enabled")
    shell("systemctl stop ringwise")
    assert show("Result") == "success"


def serves_once_it_is_ready() -> None:
    start()
    client().execute_command("RW.BUCKET", "SET", "1", "ENGINE", "btree")
    write("flushed")
    client().save()
    verify("flushed")


def syncs_by_asynchronous_io() -> None:
    before = (TRACING / "trace").read_text().count(f"NR {IO_SUBMIT} = 1")
    for number in range(10):
        client().set("synced", number)
    assert (TRACING / "trace").read_text().count(f"NR {IO_SUBMIT} = 1") >= before + 10


def ends_an_endless_script() -> None:
    (reply,) = client().pipeline(transaction=False).eval("while true do end", 0).execute(raise_on_error=False)
    assert "--script-ms-max" in str(reply), reply


def gets_huge_pages() -> None:
    memory = Path(f"/proc/{show('MainPID')}/smaps_rollup")
    until(lambda: re.search(r"AnonHugePages: +[1-9]", memory.read_text()))


def reloads_its_passwords() -> None:
    Path("/etc/ringwise/password").write_text(f"{PASSWORD}\nbattery staple")
    shell("systemctl reload ringwise")
    until(lambda: "passwords_reloaded" in journal())
    assert client(password="battery staple").ping()


def has_its_data_after_a_kill() -> None:
    write("logged")
    kill_and_wait()
    verify("flushed")
    verify("logged")


def makes_up_for_a_missed_backup() -> None:
    variables = "BACKUP_URL=/var/lib/ringwise-backups\nRINGWISE_PASSWORD_FILE=/etc/ringwise/password\n"
    Path("/etc/ringwise/backup.env").write_text(variables)
    shell("""
        cp deploy/ringwise-backup.* /etc/systemd/system/
        mkdir -p /var/lib/systemd/timers
        touch -d '2 days ago' /var/lib/systemd/timers/stamp-ringwise-backup.timer
        systemctl enable --now ringwise-backup.timer
    """)
    until(lambda: show("ExecMainExitTimestampMonotonic", "ringwise-backup") != "0")
    assert show("Result", "ringwise-backup") == "success"
    shell(f"{RINGWISE} check /var/lib/ringwise-backups")


def runs_two_processes() -> None:
    def is_settled() -> bool:
        infos = [client(port=port).info("ringwise") for port in (10379, 10380)]
        return all(info["members_up"] == 2 and not info["filling"] for info in infos)

    stop()
    shell("rm -r /var/lib/ringwise/node")  # In a new cluster, both own every key from the start.
    start("processes = 2")
    until(lambda: journal().count(" ready ") == 2 and is_settled())
    client().execute_command("RW.BUCKET", "SET", "1", "ENGINE", "btree")
    write("replicated")
    kill_and_wait(processes=2)
    until(is_settled)
    verify("replicated")
    stop(processes=2)


def stays_down_after_it_has_left() -> None:
    shell("""
        systemctl stop ringwise
        rm -r /var/lib/ringwise/node
        systemd-run -p Type=notify /opt/ringwise/bin/ringwise serve --data-dir /srv/other --replicas 1 \
            --port 7400 --http-port 8400 --peer-port 9400 --password-file /etc/ringwise/password
    """)
    client(port=7400).set("key", "value")  # Members can leave only after the first write.
    start('join = ["db1:9400"]', "weight = 0.1")
    for command in (f"{RINGWISE} leave n2 --port 7400", "systemctl start ringwise"):
        shell(command)
        until(lambda: show("SubState") == "dead")
        assert show("Result") == "success" and " left " in journal()


def meets_no_refusal_and_logs_no_error() -> None:
    refused = set(re.findall(r"(\S+)-\d+ .* (NR \d+) = -1$", (TRACING / "trace").read_text(), re.MULTILINE))
    assert not refused, refused
    errors = re.findall(r".*(?:Traceback| error |syncs_in_threads).*", shell("journalctl -o cat -u 'ringwise*'"))
    assert not errors, errors


STEPS = (
    waits_for_its_seeds,
    serves_once_it_is_ready,
    syncs_by_asynchronous_io,
    ends_an_endless_script,
    gets_huge_pages,
    reloads_its_passwords,
    has_its_data_after_a_kill,
    makes_up_for_a_missed_backup,
    runs_two_processes,
    stays_down_after_it_has_left,
    meets_no_refusal_and_logs_no_error,
)


def main() -> None:
    # The sandbox refuses a system call with EPERM, which a library may hide. So the kernel records these results.
    events = TRACING / "events/raw_syscalls/sys_exit"
    (events / "filter").write_text(f'id == {IO_SUBMIT} || (ret == -1 && !(comm ~ "systemd*") && !(comm ~ "(*"))')
    (events / "enable").write_text("1")
    run_steps(STEPS)
