"""Runs histories until every rule has run, which a few random seeds do not ensure.

Each step takes a rule that has not run yet if one applies, and otherwise one that may prepare for it, in turns.
"""

from collections import Counter

from hypothesis import assume, given, seed
from hypothesis import strategies as st

from integration.backup.stateful.runner import GROUPS, RULES, STEPS, hypothesis_settings, machine_class, new_server

MAX_HISTORIES = 8
MAX_STEPS = 3 * STEPS


def run_tour(command, report, tour_seed, groups, supporting=()):
    """Returns the rules of `groups` that never ran. The `supporting` groups and single rules may run as well."""
    rules = {name: one for name, one in RULES.items() if {name, one.group_name} & {*groups, *supporting}}
    history, server = machine_class(report, list(rules.values())), new_server(command, rules.values())

    errors = []

    def missing():
        return [name for name, one in rules.items() if one.group_name in groups and not report.steps[name]]

    def next_rule(machine, runs):
        possible = [name for name, one in rules.items() if one.method.step.when(machine)]
        if first_runs := [name for name in missing() if name in possible]:
            return machine.choose(first_runs)
        if machine.steps >= (MAX_STEPS if missing() else STEPS):
            return None
        helpful = {"clients", *supporting, *(rules[name].group_name for name in missing())} if missing() else GROUPS
        possible = [name for name in possible if rules[name].group_name in helpful] or possible
        fewest = min(runs[name] for name in possible)
        return machine.choose(name for name in possible if runs[name] == fewest)

    def run_history(data):
        machine, runs = history(server), Counter()
        try:
            machine.start(data, {GROUPS[one.group_name] for one in rules.values()})
            while (name := next_rule(machine, runs)) is not None:
                runs[name] += 1
                machine.run_rule(rules[name].method)
        finally:
            machine.teardown()

    def run_once(data):
        assume(data.draw(st.integers(0, 1000)))  # skips the example of all zeros
        try:
            run_history(data)
        except Exception as error:  # Hypothesis would repeat the history, with other rules missing
            errors.append(error)

    try:
        for number in range(MAX_HISTORIES):
            if missing():
                seed(tour_seed + number)(hypothesis_settings(1)(given(st.data())(run_once)))()
            if errors:
                raise errors[0]
    finally:
        server.discard()
    return missing()
