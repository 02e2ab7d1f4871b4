import pytest


@pytest.fixture(autouse=True)
def with_registers(beside_0_4):
    """These tests are about the registers."""
