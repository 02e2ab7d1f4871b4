"""The earlier name of `ringwise.admin.autoscaling`, which providers outside Ringwise import."""

import sys

from ringwise.admin import autoscaling
from ringwise.admin.autoscaling import autoscaler, local, observer, policy, provider

__path__ = autoscaling.__path__  # for stateful_set.py, which needs an optional library and so is not imported here

for _module in (autoscaler, local, observer, policy, provider):
    sys.modules[_module.__name__.replace(autoscaling.__name__, __name__)] = _module
