"""RW.REPAIR [SLOT n | STATUS]: starts a round of anti-entropy of this node with all its peers, or shows its progress (R5)."""

from __future__ import annotations

from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.arguments import slot_in
from ringwise.server.execute.call import Call
from ringwise.wire.replies import OK, Value


def rw_repair(call: Call) -> None:
    node, words = call.node, call.arguments[1:]
    topology, repair = node.topology, node.repair
    if not topology.formed:
        raise CommandError("CLUSTERDOWN nothing was ever written to this cluster, so there is nothing to compare")
    match [word.upper() for word in words]:
        case []:
            repair.begin()
            call.reply(OK)
        case [b"STATUS"]:
            peer, report = repair.with_peer, repair.report
            status: dict[bytes | str, Value] = {
                "running": int(repair.running),
                "with": topology.members[peer].name if peer and peer in topology.members else "",
                "left": repair.left,
                "ready": repair.ready,
                "asked_for": "" if report is None else "all" if report.slot is None else str(report.slot),
                "percent": repair.percent,
                "left_out": [
                    {
                        "peer": topology.name_of(other),
                        "slots": len(slots),
                        "reason": why.name.lower(),
                        "text": why.value,
                    }
                    for (other, why), slots in (report.left_out if report is not None else {}).items()
                ],
            }
            status.update(repair.tally.as_dict())
            call.answer(status)
        case [b"SLOT", _]:
            slot = slot_in(words[1])
            if node.id not in topology.owners[slot]:
                owners = ", ".join(topology.name_of(owner) for owner in topology.owners[slot])
                raise CommandError(f"ERR this node owns no copy of slot {slot}; ask one of {owners}")
            repair.begin(slot)
            call.reply(OK)
        case _:
            raise CommandError(SYNTAX)
