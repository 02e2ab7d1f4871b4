"""RW.BACKUP, RW.RESTORE, RW.UNDO, RW.COMPACT and RW.JOB: the steps that the commands of these names ask a node for (S8, S13)."""

from __future__ import annotations

import re
from functools import partial

import msgspec

from ringwise.core.cluster.document import Document, User
from ringwise.core.cluster.restoring import SavedBuckets, begin_restore, end_restore, layout_of
from ringwise.core.errors import Busy, Failure, Refused
from ringwise.core.events.setting import normalized
from ringwise.core.fibers import wait
from ringwise.core.transfer.task_notes import TaskNote, decode_note
from ringwise.core.undo.order import Order
from ringwise.server.access.rules import Account
from ringwise.server.access.users_file import checked_name
from ringwise.server.commands.admin.acl import check_peer_port
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.call import Call
from ringwise.server.execute.planned import planned
from ringwise.server.execute.view import DONE
from ringwise.server.jobs import Jobs
from ringwise.server.node_interface import document_of
from ringwise.wire.frame import MALFORMED
from ringwise.wire.replies import Value


@planned
def rw_backup(call: Call, action: bytes, *words: bytes) -> Value:
    document = document_of(call.node)
    match action.upper(), words:
        case b"TOPOLOGY", [] | [_]:  # The command line names its format, because a node of 0.9.0 needs that (T6).
            return _without_users(document)
        case b"HOLD", [name, layout]:
            if document.restoring:
                raise Refused(f"the restore of backup {document.restoring} is not finished")
            if layout != layout_of(document).encode():
                raise Refused("buckets, members or owners have just changed, or this node is cut off: try again")
            _jobs(call).hold(_name(name), document)
            wait(_jobs(call).await_flush)
            return DONE
        case b"PAUSE", [name]:
            wait(partial(_jobs(call).pause_steps, _name(name)))
            return DONE
        case b"RESUME", [name]:
            _jobs(call).resume_steps(_name(name))
            return DONE
        case b"PREPARE", [name, directory]:
            job = _jobs(call).back_up(_name(name), directory.decode("utf-8", "replace"))
            wait(_jobs(call).await_cut)
            return job.id
        case b"STAGE", [name]:
            job = _jobs(call).stage(_name(name))
            wait(_jobs(call).await_cut)
            return job.id
        case b"READ", [name, file, offset]:
            at = integer_of(offset, least=0)
            return bytes(wait(partial(_jobs(call).read, _name(name), file.decode("utf-8", "replace"), at)))
        case b"FINISH" | b"DISCARD" as step, [name]:
            return _jobs(call).end_backup(_name(name), keep=step == b"FINISH").id
        case b"SAVED", [kind, age_ms] if kind.upper() in (b"COMPLETE", b"PARTIAL"):
            began_ms = max(1, call.node.now.wall_ms - integer_of(age_ms, least=0))
            wait(partial(_jobs(call).note_backup, began_ms, kind.upper() == b"COMPLETE"))
            return DONE
    raise CommandError(SYNTAX)


@planned
def rw_restore(call: Call, action: bytes, backup: bytes, *words: bytes) -> Value:
    node = call.node
    document = document_of(call.node)
    name = _name(backup)
    match action.upper(), words:
        case b"BEGIN", [buckets]:
            saved = _decoded(buckets, SavedBuckets, "these are not the buckets of a backup; use 'ringwise restore'")
            if normalized(saved.key_events) != saved.key_events:
                raise Refused("the setting of key events has unknown letters, so it is not that of a backup")
            change = partial(_begin_restore, call, name, saved, _checked(saved.users))
        case b"NOTES" | b"ROWS" | b"VERIFY", _ if not (document.formed or document.restoring):
            raise Busy("this node has not heard of a restore yet")
        case b"NOTES", []:
            node.transfer.restore.check_backup(name)
            return node.transfer.restore.notes.encode()
        case b"ROWS", [stream, offset, size, piece]:
            wait(partial(node.transfer.restore.take_piece, name, stream, integer_of(offset), integer_of(size), piece))
            return DONE
        case b"COMMIT", [stream, offset, note]:
            wait(partial(node.transfer.restore.end_task, name, stream, integer_of(offset), _note_in(note)))
            return DONE
        case b"FORGET", []:
            wait(partial(node.transfer.restore.forget_tasks, name))
            return DONE
        case b"VERIFY", []:
            return _jobs(call).verify(document).id
        case b"END", []:
            change = partial(end_restore, backup=name)
        case b"END", [users]:
            change = partial(_end_restore, call, name, _users_in(users))
        case b"BUCKET", [_source, _target]:  # it is there for the audit log; the keys come as any client's do
            return DONE
        case _:
            raise CommandError(SYNTAX)
    return _without_users(wait(partial(node.topology_requests.change_buckets, change)))


def _begin_restore(
    call: Call, name: str, saved: SavedBuckets, users: list[User], document: Document
) -> Document | None:
    """Returns the topology document with which a restore begins. It also tries out the change that will end the restore, so
    that a refusal comes before any data is written.
    """
    changed = begin_restore(document, name, saved, call.node.config.members_expected)
    _end_restore(call, name, users, changed or document)
    return changed


def _end_restore(call: Call, name: str, users: list[User], document: Document) -> Document | None:
    changed = end_restore(document, name, users)
    check_peer_port(call, document, changed)
    return changed


def _decoded[T](packed: bytes, kind: type[T], trouble: str) -> T:
    try:
        return msgspec.msgpack.decode(packed, type=kind)
    except MALFORMED as error:
        raise Refused(trouble) from error


def _note_in(packed: bytes) -> TaskNote:
    try:
        return decode_note(packed)
    except MALFORMED as error:
        raise Refused("this is not the note of a task; use 'ringwise restore'") from error


def _users_in(packed: bytes) -> list[User]:
    return _checked(_decoded(packed, list[User], "these are not the users of a backup; use 'ringwise restore'"))


def _checked(users: list[User]) -> list[User]:
    return [User(checked_name(each.name), Account().with_rules(each.rules).rules(), each.since) for each in users]


def _without_users(document: Document) -> bytes:
    """Encodes the document without the users, since any client may ask for it, and their rules have the hashes of passwords."""
    return msgspec.structs.replace(document, users=[]).encode()


@planned
def rw_undo(call: Call, action: bytes, *words: bytes) -> Value:
    match action.upper(), words:
        case b"LIST", []:
            return _jobs(call).flushes()
        case b"TOPOLOGY", [epoch]:
            return _jobs(call).topology_before(integer_of(epoch, least=1))
        case b"STAGE", [flush]:
            return _jobs(call).open_flush(integer_of(flush, least=1)).id
        case b"RESTORE", [order]:
            return _jobs(call).undo.begin(_order_in(order))
        case b"PROGRESS", [flush, order_id]:
            progress = _jobs(call).undo.progress(integer_of(flush, least=1), order_id.decode("utf-8", "replace"))
            return msgspec.msgpack.encode(progress)
        case b"STOP" | b"FINISH" as step, [flush]:
            _jobs(call).undo.end(integer_of(flush, least=1), is_finished=step == b"FINISH")
            return DONE
        case b"STAGE", [name, flush]:  # The command downloads the snapshot (cli/undo_download.py).
            return _jobs(call).stage_flush(_name(name), integer_of(flush, least=1)).id
        case b"ERASE", []:
            return _jobs(call).erase_flushes().id
    raise CommandError(SYNTAX)


def _order_in(packed: bytes) -> Order:
    """Decodes a client's request to undo a flush of some slots. Raises Refused if the bytes are no valid `Order`."""
    order = _decoded(packed, Order, "this is no order of an undo; use 'ringwise undo'")
    if not order.keepers or order.slots != sorted(set(order.slots)):
        raise Refused("an order names at least one member, and its slots ascend; use 'ringwise undo'")
    return order


def rw_compact(call: Call) -> None:
    call.answer(_jobs(call).compact().id)


def rw_job(call: Call) -> None:
    job = _jobs(call).last
    if job is None or job.id.encode() != call.arguments[1]:
        raise Refused("this node does not know the job: it has restarted, or has begun another one; try again")
    if job.error:
        raise Failure(" ".join(job.error.split()))
    call.answer({"running": int(job.running), "slot": job.slot, "result": {**job.result}})


def _jobs(call: Call) -> Jobs:
    jobs = call.client.clients.jobs
    if jobs is None:
        raise Refused("this node has no files")
    return jobs


def _name(text: bytes) -> str:
    if not re.fullmatch(rb"[0-9a-z.-]{1,64}", text):
        raise Refused("the name of a backup has 1 to 64 of a-z, 0-9, '.' and '-'")
    return text.decode()
