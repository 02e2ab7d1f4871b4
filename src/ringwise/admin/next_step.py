"""Derives the one thing that an operator should do next from the state of the whole cluster.

A member that is down may need `replace`, `remove`, `recover` or nothing at all. That depends on the other members, so no single
condition can say it. The rules are tried in the order of `next_step`. After each step, the operator asks `status` again.

Invariants
- A command is advised only if the cluster accepts it in this state.
- In a cluster of `ringwise dev`, nodes are started, stopped and added by its commands.
- Data are given up only after the advice to start their member, and the step says what is lost.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence, Set
from dataclasses import asdict, dataclass

from ringwise.admin.cluster_status import EMPTY, FOREIGN, ClusterStatus, MemberStatus, shared_machines
from ringwise.admin.supervision.dev_layout import DIRECTORY

Members = Sequence[MemberStatus]

# These are names of conditions.
BAD_DISK = {"records_damaged", "hints_unreadable", "copies_unreadable"}
NO_ROOM = {"disk_full", "refill_lacks_room", "log_failed", "flush_failed", "space_kept"}


@dataclass
class NextStep:
    action: str  # It tells programs the kind of the step (docs/reference/json.md).
    members: list[str]  # The action is about these.
    text: str
    command: str = ""  # The text names it. With the action `start`, it is for members that are lost for good.


def next_step(cluster: ClusterStatus) -> NextStep | None:
    """Returns what the operator should do next, or None if all is well or each warning names its own remedy."""
    return (
        _stop_copies(cluster)
        or _restore_links(cluster)
        or _bring_back(cluster)
        or _free_space(cluster.members)
        or _finish_changes(cluster)
        or _mend_disks(cluster)
        or _add_members(cluster)
    )


def status_fields(cluster: ClusterStatus) -> dict[str, object]:
    """Returns the state of the cluster and its next step as a dict, for `status --json` and the live page."""
    step = next_step(cluster)
    return {**asdict(cluster), "next_step": step and asdict(step)}


# -- members that run


def _stop_copies(cluster: ClusterStatus) -> NextStep | None:
    """Advises to stop nodes on a copied or outdated directory. This rule comes first, because the others refuse such a node,
    which then looks like one behind a firewall.
    """
    if forked := _having({"cluster_forked"}, cluster.members):
        text = (
            "stop the side whose writes are to be dropped, and empty its directories; "
            "then run 'ringwise status' at the other side"
        )
        return _step("choose", forked, text)
    if running := [each for each in cluster.members if each.outdated and each.answers]:
        text = (
            f"stop {_names(running)}{_by_dev(cluster, 'stop', running)}, because the others refuse an outdated directory; "
            "then run 'ringwise status' at another member"
        )
        return _step("stop", running, text)
    return None


def _restore_links(cluster: ClusterStatus) -> NextStep | None:
    """Advises to reconnect members that run without a link. This rule comes before any that gives data up, because a member that
    runs has its data, and `recover` refuses to give it up.
    """
    heal = _dev_command(cluster, "heal")
    if cut_off := [each for each in cluster.members if each.cut_off]:
        return _step("run", cut_off, f"end the partition with '{heal}'", heal)
    if unlinked := [each for each in cluster.members if (each.answers or each.refusal) and not each.linked]:
        text = f"if this lasts, open the peer port of {_names(unlinked)}, and give all members the same credentials"
        return _step("connect", unlinked, f"if this lasts, run '{heal}'" if cluster.dev_directory else text)
    return None


# -- members that are down


def _bring_back(cluster: ClusterStatus) -> NextStep | None:
    down = [each for each in cluster.members if each.is_down]
    if not down:
        return None
    if foreign := [each for each in down if each.in_its_place == FOREIGN]:
        text = f"stop what runs at the address of {_names(foreign)}, because it belongs to another cluster"
        return _step("stop", foreign, text)
    if not cluster.formed:
        return _begin_again(cluster, down)
    if cluster.has_only_copy and any(each.outdated for each in down):
        last_resort = (
            "keep the outdated directory, which may have the only copy of some slots: stop all members, run "
            "'ringwise recover --snapshot' on each, and start them. Later writes to those slots are lost"
        )
        return _start_or(cluster, down, last_resort, "ringwise recover --snapshot")
    if command := _removal_of_datacenter(cluster, down):
        return _give_up(cluster, down, command)
    if cluster.needs_recovery:
        return _give_up(cluster, down, "ringwise recover")
    return _take_turns(cluster, down)


def _begin_again(cluster: ClusterStatus, down: Members) -> NextStep:
    """Returns the advice for members that are down before the cluster has formed: start them, or use empty directories. Such
    a cluster has no data yet, and accepts no command that gives a member up.
    """
    if cluster.dev_directory:
        return _start_or(
            cluster, down, "start 'ringwise dev' on an empty directory, since the cluster holds no data yet"
        )
    if cluster.lacks_voters:
        return _start_or(cluster, down, "start all nodes on empty directories, since the cluster holds no data yet")
    return _start_or(cluster, down, "use an empty directory and --join, since the cluster holds no data yet")


def _removal_of_datacenter(cluster: ClusterStatus, down: Members) -> str:
    """Returns the command that removes a data centre, if exactly its members are down and all keys have copies elsewhere.
    Otherwise it returns "".
    """
    name = down[0].datacenter
    if not name or cluster.has_only_copy or down != [each for each in cluster.members if each.datacenter == name]:
        return ""
    return f"ringwise remove --datacenter {shlex.quote(name)}" + (" --force" if cluster.lacks_voters else "")


def _take_turns(cluster: ClusterStatus, down: Members) -> NextStep:
    """Returns the next step for the members that are `down`, when the rest of the cluster can refill them. It advises to
    start, replace or wait for one member or machine at a time, because the owners of a slot are filled one by one (T4).
    """
    if places := [each for each in down if each.lost and each.in_its_place != EMPTY]:
        how = _by_dev(cluster, "start", places) or ", with --join"
        return _step("refill", places, f"start {_names(places)} on an empty directory{how}")
    undecided = [each for each in down if not each.lost]
    if not undecided:
        return _await_empty_nodes(down)
    if filling := [each for each in cluster.members if each.refilling and not each.is_down]:
        return _start_or(cluster, undecided, f"wait until {_names(filling)} is filled, and run 'ringwise status' again")
    # A member that was being filled holds up all others. The next is one whose directory is known to be unusable.
    member = max(undecided, key=lambda each: (each.refilling, each.in_its_place == EMPTY or each.outdated))
    machine = shared_machines(cluster.members).get(member.machine, [])
    is_whole_machine = bool(machine) and all(each in undecided for each in machine)
    meant = machine if is_whole_machine else [member]
    argument = f"--machine {shlex.quote(member.machine)}" if is_whole_machine else shlex.quote(member.name)
    if not (any(each.weight for each in meant) or cluster.has_only_copy):
        return _give_up(cluster, meant, f"ringwise remove {argument}")
    if not cluster.healing_can_refill or cluster.dev_directory:  # `dev start` gives no empty directory to a member
        return _give_up(cluster, meant, f"ringwise replace {argument}")
    if member.in_its_place == EMPTY:
        return _await_empty_nodes([member])
    if _having({"healing_planned"}, cluster.members):
        return _start_or(cluster, meant, "leave it to healing, which 'ringwise heal off' would prevent")
    return _start_or(cluster, meant, "use an empty directory and --join, and healing refills it")


def _await_empty_nodes(members: Members) -> NextStep:
    text = f"wait until the empty node has taken the place of {_names(members)}; if it does not, its log says why"
    return _free_space(members) or _step("wait", members, text)


def _give_up(cluster: ClusterStatus, members: Members, command: str) -> NextStep:
    """Advises to start these members or, if their directories are lost, to run `command`, and says what is then lost."""
    return _start_or(cluster, members, f"run '{command}'{_loss_text(cluster)}", command)


def _start_or(cluster: ClusterStatus, members: Members, last_resort: str, command: str = "") -> NextStep:
    """Returns the advice to start these members. `last_resort` says what to do if their directories are lost for good."""
    which = "newest" if any(each.outdated for each in members) else "own"
    where = f"its {which} directory" if len(members) == 1 else f"their {which} directories"
    that = "that is" if len(members) == 1 else "these are"
    start = f"start {_names(members)} on {where}{_by_dev(cluster, 'start', members)}"
    return _step("start", members, f"{start}; if {that} lost for good, {last_resort}", command)


def _loss_text(cluster: ClusterStatus) -> str:
    """Returns a sentence to append to the advice, which says what is lost if the members that are down are given up. Returns
    "" if every slot keeps a majority of its owners.
    """
    parts = []
    if cluster.slots_without_copy:
        parts.append(f"all keys in {cluster.slots_without_copy:,} slots are lost, unless a backup has them")
    if cluster.slots_without_majority:
        parts.append(f"acknowledged writes may be lost in {cluster.slots_without_majority:,} slots")
    return f". Without the members that are down, {', and '.join(parts)}" if parts else ""


# -- all members run


def _free_space(members: Members) -> NextStep | None:
    """Advises to delete the old data that healing has set aside on members whose disks are full. Call it only while the other
    members have all data, so that the last copy of a key is not deleted.
    """
    full = [each for each in _having(NO_ROOM, members) if "set_aside" in each.notes]
    if not full:
        return None
    return _step("delete", full, f"delete the set-aside-* folders of {_names(full)}, or enlarge the disk")


def _finish_changes(cluster: ClusterStatus) -> NextStep | None:
    """Advises to wait for the replacement of a member, or to abort a move of slots that cannot be read. This rule comes before
    the one on bad disks, because no second owner of a slot should stop while one is being filled.
    """
    if back := [each for each in cluster.members if each.lost]:
        stop = f"stop {_names(back)}{_by_dev(cluster, 'stop', back)}"
        text = f"{stop} if an empty node is to take its place; otherwise it keeps that after a minute"
        return _step("wait", back, text)
    if filling := [each for each in cluster.members if each.refilling]:
        return _step("wait", filling, f"wait until {_names(filling)} is filled, and stop no other member until then")
    waiting = _having({"slots_wait"}, cluster.members)
    if unreadable := [each for each in waiting if "cannot read" in each.conditions["slots_wait"]]:
        text = f"run 'ringwise abort', and then check the disk of {_names(unreadable)}"
        return _step("run", unreadable, text, "ringwise abort")
    return None


def _mend_disks(cluster: ClusterStatus) -> NextStep | None:
    """Advises on members that report lost or damaged data. It names no command that gives a member up: once the member is
    stopped, `_bring_back` chooses that command, and says what is lost.
    """
    replace = "stop that member, and 'ringwise status' at another one says how to replace it"
    if lacking := _having({"records_lost"}, cluster.members):
        text = (
            f"wait until {_names(lacking)} has fetched its keys. If no other member has them, restore a backup, "
            "or go on without them: stop that member, and run 'ringwise recover --data-dir' with its directory"
        )
        return _step("wait", lacking, text)
    if broken := _having({"file_damaged"}, cluster.members):
        text = f"if the disk of {broken[0].name} is full, free some space; otherwise {replace}"
        return _step("check", broken[:1], text)
    if damaged := _having(BAD_DISK, cluster.members):
        text = f"check the disk of {damaged[0].name} (dmesg, SMART); if it is bad, {replace}"
        return _step("check", damaged[:1], text)
    if colliding := _having({"dot_collisions"}, cluster.members):
        text = f"if a directory was restored from a copy, {replace}. Then restart {_names(colliding)}"
        return _step("check", colliding, text)
    return None


def _add_members(cluster: ClusterStatus) -> NextStep | None:
    if 0 < len(cluster.members) < cluster.replicas:
        how = f"'{_dev_command(cluster, 'add')}'" if cluster.dev_directory else "--join, on empty directories"
        return _step("add", [], f"start more nodes with {how}")
    return None


def _by_dev(cluster: ClusterStatus, verb: str, members: Members) -> str:
    """Returns, in brackets, the commands of `ringwise dev` that "start" or "stop" these members, or "" in another cluster."""
    commands = (_dev_command(cluster, f"{verb} {each.name}") for each in members)
    return " ('" + "', '".join(commands) + "')" if cluster.dev_directory else ""


def _dev_command(cluster: ClusterStatus, words: str) -> str:
    is_default = cluster.dev_directory in ("", str(DIRECTORY))
    return f"ringwise dev {words}" + ("" if is_default else f" --data-dir {shlex.quote(cluster.dev_directory)}")


def _having(conditions: Set[str], members: Members) -> list[MemberStatus]:
    return [each for each in members if conditions & each.conditions.keys()]


def _step(action: str, members: Members, text: str, command: str = "") -> NextStep:
    return NextStep(action, [each.name for each in members], text, command)


def _names(members: Members) -> str:
    return ", ".join(each.name for each in members)
