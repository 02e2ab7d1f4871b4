"""EVAL, FCALL and SCRIPT. A script is a step on a group of keys (R12), which server/scripting/ starts and runs."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from ringwise.core.errors import OverLimit
from ringwise.core.fibers import wait
from ringwise.core.peers.scripts import digest_of
from ringwise.server.connection.clients import Client
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import Call
from ringwise.server.execute.group_step import GroupView
from ringwise.server.execute.planned import planned
from ringwise.server.execute.view import DONE
from ringwise.server.node_interface import Node, document_of
from ringwise.server.scripting.calls import ScriptCalls
from ringwise.server.scripting.lua.interpreter import STOPPED, ScriptLimit, interpreter
from ringwise.server.scripting.lua.shebang import flags_of
from ringwise.server.scripting.start import DIGEST_BYTES, ScriptFunction
from ringwise.wire.replies import Encoded, Value
from ringwise.wire.resp import Request

NO_SCRIPT = "NOSCRIPT No matching script. Please use EVAL."


def _eval(view: GroupView, text: bytes, key_count: int, *arguments: bytes, read_only: bool = False) -> Value:
    return run_script(view, text, key_count, arguments, flags_of(text), read_only)


def run_script(
    view: GroupView,
    text: bytes,
    key_count: int,
    arguments: Sequence[bytes],
    flags: set[bytes] | None,
    is_read_only: bool,
    function: bytes | None = None,
) -> Value:
    """Runs a script, or with `function` that function of a library, and returns its encoded reply. `flags` is None without a `#!`
    line. Raises OverLimit if the script is stopped at a limit.
    """
    # hot path
    if not 0 <= key_count <= len(arguments):
        raise CommandError(
            f"ERR Number of keys can't be {'negative' if key_count < 0 else 'greater than number of args'}"
        )
    node = view.node
    line = view.arguments
    protocol = view.protocol
    if flags is not None:
        if is_read_only and b"no-writes" not in flags:
            raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
        is_read_only = b"no-writes" in flags
    may_grow = not view.task.is_full or b"allow-oom" in (flags or ())
    if not (may_grow or is_read_only or flags is None):
        raise view.bucket.no_room()
    limit_ms = node.config.script_ms_max
    try:
        with view.begin_script():
            lua = interpreter()
            calls = ScriptCalls(view, not is_read_only, may_grow, lua.hold)
            seed = view.rng.getrandbits(31)
            reply = lua.run(
                text, arguments, key_count, calls.run, protocol, seed, node.slices.check, function, limit_ms
            )
    except ScriptLimit:
        raise
    except OverLimit as limit:
        raise OverLimit(f"{STOPPED}: {limit}") from None
    finally:
        view.arguments = line
        view.protocol = protocol
    view.script_has_written |= calls.has_written
    return Encoded(reply)


def _noted(client: Client, line: Request) -> Request:
    """Compiles the script of an EVAL line, and keeps it for EVALSHA. Raises a Failure if it is invalid or too long."""
    if client.node.scripts.get(digest_of(line[1])) is None:
        _check(client, line[1])
        _compile(client.node, line[1])
        client.node.scripts.note(line[1])
    return line


def _with_text(node: Node, line: Request) -> Request:
    """Returns an EVALSHA line with the text in place of the digest, or raises NOSCRIPT."""
    text = node.scripts.get(line[1].lower())
    if text is None:
        raise CommandError(NO_SCRIPT)
    return [line[0], text, *line[2:]]


def _check(client: Client, text: bytes) -> None:
    limit = client.node.config.value_bytes_max
    if len(text) > limit:
        raise OverLimit(f"a script has at most {limit} bytes")
    flags_of(text)


def _compile(node: Node, text: bytes) -> None:
    """Compiles a script without running it, and raises CommandError if it is not valid Lua. It may pause for other clients."""
    with node.scripts.on_groups:
        node.slices.check()
        interpreter().check(text, False, node.slices.check, node.config.script_ms_max)


def _if_noted(node: Node, line: Request) -> Request | None:
    return None if node.scripts.get(digest_of(line[1])) is None else line


eval_ = ScriptFunction(_eval, resolve=_noted, if_known=_if_noted)
evalsha = ScriptFunction(
    _eval, resolve=lambda client, line: _with_text(client.node, line), if_known=_with_text, by_digest=True
)


def _fcall(view: GroupView, code: bytes, key_count: int, *rest: bytes, read_only: bool = False) -> Value:
    *arguments, name, flags = rest
    return run_script(view, code, key_count, arguments, set(flags.split()), read_only, name)


def _with_code(node: Node, line: Request) -> Request:
    """Rewrites an FCALL line so that it carries the function's code: the library's code replaces the function's name, and the
    name and the function's flags are appended.

    The name may differ in letter case if only one function then matches. Raises CommandError if the function is not found.
    """
    found = []
    wanted = line[1].lower()
    for library in document_of(node).libraries:
        for name, _, flags in library.functions:
            if name.lower() == wanted:
                found.append([line[0], library.code, *line[2:], name, b" ".join(flags)])
                if name == line[1]:
                    return found[-1]
    if len(found) != 1:
        raise CommandError("ERR Function not found")
    return found[0]


def flags_of_eval(_node: Node, line: Request) -> set[bytes] | None:
    return flags_of(line[1])


def flags_of_evalsha(node: Node, line: Request) -> set[bytes] | None:
    return flags_of(node.scripts.get(line[1].lower()) or b"")


def flags_of_fcall(node: Node, line: Request) -> set[bytes]:
    return set(_with_code(node, line)[-1].split())


fcall = ScriptFunction(_fcall, resolve=lambda client, line: _with_code(client.node, line), if_known=_with_code)


@planned
def script_load(call: Call, _name: bytes, text: bytes) -> Value:
    _check(call.client, text)
    interpreter().check(text)
    call.hold_back_others()
    wait(partial(call.node.scripts.load, text))
    # The reply waits for a later turn, so that a pipeline of scripts that are slow to compile holds up no other client.
    call.client.transport.wait_for_next_turn()
    return digest_of(text)


@planned
def script_exists(call: Call, _name: bytes, *words: bytes) -> Value:
    scripts = call.node.scripts
    digests = [each.lower() for each in words]
    if missing := [each for each in digests if len(each) == DIGEST_BYTES and scripts.get(each) is None]:
        call.hold_back_others()
        wait(partial(scripts.fetch, missing))
    return [int(scripts.get(each) is not None) for each in digests]


@planned
def script_flush(call: Call, _name: bytes, *words: bytes) -> Value:
    if [each.upper() for each in words] not in ([], [b"SYNC"], [b"ASYNC"]):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    call.hold_back_others()
    wait(call.node.scripts.flush)
    return DONE


def script_kill(_call: Call) -> None:
    """Answers SCRIPT KILL with the error NOTBUSY. No script needs killing, because each ends by itself at its time limit."""
    raise CommandError("NOTBUSY No scripts in execution right now.")
