"""Has what `ringwise undo` and `restore --bucket` share: the bucket that gets the saved keys, and the report (S8, S13)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import click

from ringwise.admin.node_client import DECISION_TIMEOUT_S, NodeClient
from ringwise.admin.transfer.cluster import Cluster, rules_in
from ringwise.admin.transfer.importer import Findings
from ringwise.cli.export_import import KEYS_DIFFER, LISTED_MAX, NEEDS_ATTENTION
from ringwise.cli.import_report import print_findings
from ringwise.cli.jobs import TIMEOUT_S
from ringwise.cli.output import counted, warn
from ringwise.core.cluster.document import BucketRules
from ringwise.core.operations.load import Verdict
from ringwise.core.undo.order import Mode, Tally
from ringwise.server.commands.admin.buckets import described

WRITTEN_SINCE = "it was written in the cluster; --merge keeps both, and --replace overrides that"
_REASONS = {
    Verdict.NEWER: WRITTEN_SINCE,
    Verdict.OTHER_TYPE: "it has another type in the cluster, so --merge cannot keep both; --replace overrides that",
}


class Result(NamedTuple):
    """Says what has become of the saved keys of one bucket."""

    bucket: str
    keys: int  # So many have all of their saved values now.
    written: int
    different: Findings
    left_out: Findings
    only_in_cluster: int
    merged: int | None = None  # It is None without --merge.
    newer: int = 0  # So many strings have stayed in a merge.

    @staticmethod
    def of(bucket: str, tally: Tally, mode: Mode, node: NodeClient) -> Result:
        """Builds a bucket's result from the `tally` of its restored keys. It asks the node for DBSIZE, and may raise
        CallError.
        """
        different = [(bucket, key, _REASONS[verdict]) for key, verdict in tally.different_keys[:LISTED_MAX]]
        left_out = [(bucket, key, reason) for key, reason in tally.left_out_keys]
        size = node.json("DBSIZE", bucket=bucket, timeout_s=TIMEOUT_S)
        return Result(
            bucket,
            tally.restored,
            tally.written + tally.merged,
            Findings(None, tally.different, different),
            Findings(None, tally.left_out, left_out),
            max(0, size - tally.restored - tally.different - tally.newer),
            tally.merged if mode is Mode.MERGE else None,
            tally.newer,
        )

    def as_json(self) -> dict[str, Any]:
        counts = {
            "bucket": self.bucket,
            "keys": self.keys,
            "written": self.written,
            "different": self.different.count,
            "left_out": self.left_out.count,
            "only_in_cluster": self.only_in_cluster,
        }
        return counts if self.merged is None else {**counts, "merged": self.merged, "newer": self.newer}

    def print_findings(self) -> None:
        print_findings("different", self.different, "")
        print_findings("left out", self.left_out, "")

    def remarks(self) -> str:
        """Returns the remarks that end the report's last line, such as "; 3 of them merged", or "" if there are none."""
        remarks = (
            (self.merged, f"{self.merged or 0:,} of them merged"),
            (self.newer, f"{counted(self.newer, 'newer string')} stayed"),
            (self.only_in_cluster, f"its {counted(self.only_in_cluster, 'other key')} stayed"),
        )
        return "".join(f"; {text}" for count, text in remarks if count)


def exit_code(results: Sequence[Result]) -> int:
    if any(each.different.count for each in results):
        return KEYS_DIFFER
    return NEEDS_ATTENTION if any(each.left_out.count for each in results) else 0


def mode_of(replace: bool, merge: bool) -> Mode:
    """Returns the mode for the options --replace and --merge. Raises UsageError if both are given."""
    if replace and merge:
        raise click.UsageError("--replace and --merge exclude each other")
    return Mode.REPLACE if replace else Mode.MERGE if merge else Mode.KEEP


@contextmanager
def target_bucket(node: NodeClient, origin: str, saved: BucketRules, target: str) -> Iterator[Cluster]:
    """Creates the bucket `target` with the saved rules, unless it exists, and gives the block the cluster to write to. A new
    bucket gets its quota only after the block, because the saved keys may exceed it. `origin` names the backup or flush in
    the audit log. Raises CallError and TransferError.
    """
    cluster = Cluster(node, "strong", warn)
    rules = rules_in(described(saved))
    quota_mb = rules.pop("quota_mb", 0)
    node.call("RW.RESTORE", "BUCKET", origin, saved.label, target, timeout_s=DECISION_TIMEOUT_S)
    is_new = target not in cluster.buckets()
    if cluster.ensure_bucket(target, rules):
        warn(f"bucket {target} keeps its own rules, which are not those of the backup")
    yield cluster
    if is_new and quota_mb:
        node.call("RW.BUCKET", "SET", target, "QUOTA_MB", str(quota_mb), timeout_s=DECISION_TIMEOUT_S)
    elif quota_mb and not cluster.buckets()[target].get("quota_mb"):  # An interrupted run may have created the bucket.
        warn(f"the saved bucket had a quota; to get it back: ringwise bucket set {target} --quota-mb {quota_mb}")
