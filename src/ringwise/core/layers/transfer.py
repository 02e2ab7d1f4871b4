"""The protocols that move large values between nodes, and take in a restore."""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.link import Receivers
from ringwise.core.transfer.catch_up import CatchUp
from ringwise.core.transfer.copying import Copying
from ringwise.core.transfer.purges import Purges
from ringwise.core.transfer.restore import RestoreReceiver
from ringwise.core.transfer.staged_copies import StagedCopies


class Transfer:
    def __init__(self, shared: SharedState, is_pending: Callable[[int], bool]) -> None:
        """Builds the protocols of this layer. `is_pending` tells whether this node has voted for an undecided step in a slot."""
        staged = StagedCopies(shared, is_pending, lambda row_key: row_key in shared.proposals)
        self.copying = Copying(shared, staged)
        self.catch_up = CatchUp(shared, staged)
        self.purges = Purges(shared, self.catch_up)
        self.restore = RestoreReceiver(shared)
        self.receivers: Receivers = {
            messages.StageChunk: staged.receive,
            messages.AmendStaged: staged.receive,
            messages.FindStaged: staged.receive,
            messages.Fetch: self.catch_up.serve,
        }
