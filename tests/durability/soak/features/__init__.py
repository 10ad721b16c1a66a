# SPDX-License-Identifier: Apache-2.0
"""What a soak has switched on. Each file in this folder defines one subclass of `Feature`, and is found without being listed."""

import importlib
import pkgutil


class Feature:
    """A load and its check. `soak` has the testbed, the crowd of clients, and `find` for a broken promise.

    The soak itself counts the messages of each `Source`, at the receivers that a feature adds to `soak.audiences`.
    """

    def __init__(self, soak):
        """Runs before the nodes start. A service that is started here is closed by `soak.testbed`, an exit stack."""
        self.soak = soak

    def settings(self):
        """What the feature adds to the settings file. Called for each start and each SIGHUP."""
        return {}

    def begin(self):
        """Creates the clients. Messages flow once they have all subscribed."""

    def tick(self, now):
        """Called ten times a second while faults strike. Must not block."""

    def end(self):
        """The faults are over: no more load, and absent clients return."""

    def pending(self):
        """Names what has yet to happen. What is still named after a long wait is a finding."""
        return ()

    def check(self):
        """Called once when nothing is pending, in a thread of its own. Returns a few words on what the load amounted to."""


def all_features():
    for module in pkgutil.iter_modules(__path__):
        importlib.import_module(f"{__name__}.{module.name}")
    return sorted(Feature.__subclasses__(), key=lambda feature: feature.__name__)
