"""RW.REPAIR [SLOT n | STATUS]: starts a round of anti-entropy of this node with all its peers, or shows its progress (R5)."""

from __future__ import annotations

from ringwise.core.cluster.topology import Topology
from ringwise.core.repair.anti_entropy import AntiEntropy
from ringwise.server.commands.admin.ring import SlotOption
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import Call
from ringwise.server.execute.planned import planned
from ringwise.server.execute.view import DONE
from ringwise.wire.replies import ReplyMap, Value


@planned
def rw_repair(call: Call, *words: bytes) -> Value:
    node = call.node
    topology = call.node.topology
    if not topology.formed:
        raise CommandError("CLUSTERDOWN nothing was ever written to this cluster, so there is nothing to compare")
    if [word.upper() for word in words] == [b"STATUS"]:
        return _status(node.maintenance.repair, topology)
    if (slot := SlotOption.of(call, words).slot) is not None and node.id not in topology.owners[slot]:
        owners = ", ".join(topology.name_of(owner) for owner in topology.owners[slot])
        raise CommandError(f"ERR this node owns no copy of slot {slot}; ask one of {owners}")
    node.maintenance.repair.begin(slot)
    return DONE


def _status(repair: AntiEntropy, topology: Topology) -> Value:
    peer = repair.with_peer
    report = repair.report
    status: ReplyMap = {
        "running": int(repair.running),
        "with": topology.members[peer].name if peer and peer in topology.members else "",
        "left": repair.left,
        "ready": repair.ready,
        "asked_for": "" if report is None else "all" if report.slot is None else str(report.slot),
        "percent": repair.percent,
        "left_out": [
            {"peer": topology.name_of(other), "slots": len(slots), "reason": why.name.lower(), "text": why.value}
            for (other, why), slots in (report.left_out if report is not None else {}).items()
        ],
    }
    status.update(repair.tally.as_dict())
    if report is not None and report.is_over:
        status.update({f"round_{name}": count for name, count in report.tally.as_dict().items()})
    return status
