"""What this build refuses, fails or ends that the previous release did not.

A new refusal is right only where the release gave a wrong result, or had no such input. Each is listed under the test
of `test_healthy_cases.py` in which the most similar valid input succeeds while an application keeps writing. New
commands and terms cannot break a program and are not listed.
"""

REFUSALS = {}
