"""Local health: a node that misses answers first assumes that it is slow itself (Lifeguard, arXiv 1707.00788, LHA-Probe).

The score rises when this process or its network seems to be in trouble: not even the helpers of a probe answered, another member
suspects this node, or it woke up late. It falls with each probe that is answered. The timeouts and intervals of the node's own
probes are multiplied by score + 1.
"""


class Awareness:
    """The score of this node's own health, from 0 (healthy) to `score_max`."""

    def __init__(self, score_max: int) -> None:
        self.score = 0
        self._max = score_max

    def worse(self, by: int = 1) -> None:
        self.score = min(self._max, self.score + by)

    def better(self) -> None:
        self.score = max(0, self.score - 1)

    def scaled(self, milliseconds: float) -> float:
        return milliseconds * (self.score + 1)
