"""How random tests run: the same examples in CI each time, so that a failure is the change's; new ones elsewhere.

`make test` tries few examples, and leaves out what is marked as slow. `make explore` looks for new ones with many more
examples. `make mutants` has to know only whether a test fails, not for which smallest example. No example is failed
for being slow: that is the machine's.
"""

import os

from hypothesis import HealthCheck, Phase, settings

for name, options in {
    "random": {},
    "ci": {"derandomize": True},
    "quick": {"max_examples": 20},
    "mutants": {"max_examples": 20, "derandomize": True, "phases": (Phase.explicit, Phase.generate)},
    "explore": {"max_examples": 500},
}.items():
    settings.register_profile(name, deadline=None, suppress_health_check=[HealthCheck.too_slow], **options)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE") or ("ci" if os.environ.get("CI") else "random"))
