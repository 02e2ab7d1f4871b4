"""A connection to the cluster port. redirector.py answers some of its commands with MOVED."""

from __future__ import annotations

from ringwise.server.connection.session import Session


class ClusterSession(Session):
    """A session that may answer MOVED. The ordinary port has a plain `Session`, and pays nothing for redirects."""

    __slots__ = ()
    on_cluster_port = may_redirect = True
