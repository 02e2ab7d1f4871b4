"""An S3 server on loopback. Its address and keys are always set, so that no library looks for others."""

import os
from contextlib import contextmanager

import pytest


def use_store_at(patch, port):
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            patch.delenv(name)
    patch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{port}")
    patch.setenv("AWS_ACCESS_KEY_ID", "test")
    patch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    patch.setenv("AWS_REGION", "us-east-1")
    patch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@contextmanager
def mock_s3():
    """Yields a client. The store has the bucket `vault`."""
    import boto3  # both take long to import
    from moto.server import ThreadedMotoServer

    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    try:
        with pytest.MonkeyPatch.context() as patch:
            use_store_at(patch, server.get_host_and_port()[1])
            client = boto3.client("s3", region_name="us-east-1", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
            client.create_bucket(Bucket="vault")
            yield client
    finally:
        server.stop()
