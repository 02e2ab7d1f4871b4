"""CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR: a cache in the client, which the cluster invalidates (R18)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import chain, combinations, product
from typing import Annotated

from ringwise.core.errors import Refused
from ringwise.core.fibers import wait
from ringwise.server.connection.clients import Client
from ringwise.server.connection.subscriber import Subscriber
from ringwise.server.connection.tracker import Tracker
from ringwise.server.errors import SYNTAX, CommandError, printable
from ringwise.server.execute.call import Call
from ringwise.server.execute.parser import REPEATED, Options, choice
from ringwise.server.execute.planned import planned
from ringwise.server.execute.view import DONE
from ringwise.wire.replies import OK, Encoded, Value, bulk, set_header

PREFIXES_MAX = 256  # of a node. Each owner compares every written key with all of them
_SWITCH = "before disabling tracking for this client, and then re-enabling it with a different mode."


class _TrackingOptions(Options):
    redirect: Annotated[Sequence[int], REPEATED] = ()
    prefix: Annotated[Sequence[bytes], REPEATED] = ()
    bcast: bool = False
    optin: bool = False
    optout: bool = False
    noloop: bool = False


@planned
def tracking(call: Call, _name: bytes, is_on: Annotated[int, choice(ON=True, OFF=False)], *words: bytes) -> Value:
    client = call.client
    options = _TrackingOptions.of(call, words)
    if not is_on:
        client.stop_tracking()
        return DONE
    _refuse_in_transaction(call)
    target = _target_of(client, options.redirect)
    tracker = client.tracker or Tracker(client.node, client.subscriber, options.bcast)
    _check_modes(tracker, options)
    wanted = options.prefix or ([b""] if options.bcast and not tracker.prefixes else [])
    added = [each for each in dict.fromkeys(wanted) if each not in tracker.prefixes]
    _check_prefixes(call, tracker.prefixes, added)
    tracker.set_options(added, target, opt_in=options.optin, opt_out=options.optout, skips_own=options.noloop)
    client.start_tracking(tracker)
    call.hold_back_others()
    wait(partial(call.node.tracking.add, tracker))
    return DONE


def _refuse_in_transaction(call: Call) -> None:
    """Refuses a subcommand inside MULTI, because the keys of a transaction are tracked before any of its commands runs."""
    if call.order is not call.client.order:
        raise Refused(f"CLIENT {printable(call.arguments[1].upper())} has no effect inside MULTI; send it before")


def _target_of(client: Client, ids: Sequence[int]) -> Subscriber | None:
    if len(ids) > 1:
        raise Refused("A client can only redirect to a single other client")
    target = client.visible_clients().get(ids[0]) if ids else None
    if ids and target is None:
        raise Refused("The client ID you want redirect to does not exist; it has to be connected to the same node")
    return None if target is None else target.subscriber


def _check_modes(tracker: Tracker, options: _TrackingOptions) -> None:
    if options.prefix and not options.bcast:
        raise Refused("PREFIX option requires BCAST mode to be enabled")
    if tracker.is_broadcast != options.bcast:
        raise Refused(f"You can't switch BCAST mode on/off {_SWITCH}")
    if options.bcast and (options.optin or options.optout):
        raise Refused("OPTIN and OPTOUT are not compatible with BCAST")
    if options.optin and options.optout:
        raise Refused("You can't use both OPTIN and OPTOUT")
    switches_mode = (options.optin and tracker.is_opt_out) or (options.optout and tracker.is_opt_in)
    if switches_mode:
        raise Refused(f"You can't switch OPTIN/OPTOUT mode {_SWITCH}")


def _check_prefixes(call: Call, present: list[bytes], added: list[bytes]) -> None:
    limit = call.node.config.key_bytes_max
    if len(call.node.tracking.prefixes.union(added)) > PREFIXES_MAX or max(map(len, added), default=0) > limit:
        raise Refused(f"the clients of a node may track {PREFIXES_MAX} prefixes, each of at most {limit} bytes")
    for new, other in chain(product(added, present), combinations(added, 2)):
        if new.startswith(other) or other.startswith(new):
            which = "an existing" if other in present else "another provided"
            raise Refused(
                f"Prefix '{printable(new)}' overlaps with {which} prefix '{printable(other)}'. "
                "Prefixes for a single client must not overlap."
            )


def caching(call: Call) -> None:
    _refuse_in_transaction(call)
    tracker = call.client.tracker
    word = call.arguments[2].upper()
    if tracker is None:
        raise Refused(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
        )
    if word not in (b"YES", b"NO"):
        raise CommandError(SYNTAX)
    if not (tracker.is_opt_in if word == b"YES" else tracker.is_opt_out):
        mode = "OPTIN" if word == b"YES" else "OPTOUT"
        raise Refused(f"CLIENT CACHING {word.decode()} is only valid when tracking is enabled in {mode} mode.")
    call.client.set_caching(True)
    call.reply(OK)


def _redirect_of(tracker: Tracker | None) -> int:
    return -1 if tracker is None else 0 if tracker.target is None else tracker.target.id


def getredir(call: Call) -> None:
    call.answer(_redirect_of(call.client.tracker))


def info(call: Call) -> None:
    tracker = call.client.tracker
    flags = {"off": True}
    if tracker is not None:
        flags = {
            "on": True,
            "bcast": tracker.is_broadcast,
            "optin": tracker.is_opt_in,
            "caching-yes": tracker.is_opt_in and tracker.is_asked,
            "optout": tracker.is_opt_out,
            "caching-no": tracker.is_opt_out and tracker.is_asked,
            "noloop": tracker.skips_own,
            "broken_redirect": tracker.has_lost_target,
        }
    names = [bulk(name.encode()) for name, is_set in flags.items() if is_set]  # a set, but in the order of Redis
    shown = Encoded(set_header(len(names), call.client.protocol) + b"".join(names))
    call.answer({"flags": shown, "redirect": _redirect_of(tracker), "prefixes": [*tracker.prefixes] if tracker else []})
