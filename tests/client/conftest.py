from tests.client.both import connect  # a fixture
from tests.cluster.conftest import Cluster, cluster, shared  # fixtures

__all__ = ["Cluster", "cluster", "connect", "shared"]
