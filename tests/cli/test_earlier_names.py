"""A provider that was written for an earlier release still finds its imports."""

from ringwise.admin.autoscaling import provider


def test_the_autoscaler_is_found_under_its_earlier_name():
    from ringwise.cli.autoscaling.provider import Drain, Provider
    from ringwise.cli.autoscaling.stateful_set import StatefulSetProvider

    assert (Drain, Provider) == (provider.Drain, provider.Provider)
    assert Provider in StatefulSetProvider.__mro__
