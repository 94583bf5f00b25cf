"""Combines the groups of rules into one state machine, and runs histories."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count

from hypothesis import HealthCheck, Phase, Verbosity, assume, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import initialize, precondition, rule, run_state_machine_as_test

from integration.backup.stateful.rules.aging import AgingRules
from integration.backup.stateful.rules.atomic import AtomicRules
from integration.backup.stateful.rules.branches import BranchRules
from integration.backup.stateful.rules.clients import ClientRules
from integration.backup.stateful.rules.compaction import CompactionRules
from integration.backup.stateful.rules.constraints import ConstraintRules
from integration.backup.stateful.rules.deployments import DeploymentRules
from integration.backup.stateful.rules.erasure import ErasureRules
from integration.backup.stateful.rules.interruptions import InterruptionRules
from integration.backup.stateful.rules.keeping import KeepingRules
from integration.backup.stateful.rules.lineage import LineageRules
from integration.backup.stateful.rules.restart import RestartRules
from integration.backup.stateful.rules.restore import RestoreRules
from integration.backup.stateful.rules.selections import PurgeRules, SelectionRules
from integration.backup.stateful.rules.standby import StandbyRules
from integration.backup.stateful.rules.subscriber import SubscriberRules
from integration.backup.stateful.rules.time_travel import TimeTravelRules
from integration.backup.stateful.rules.undo import UndoOptionRules, UndoRules
from integration.backup.stateful.rules.vaults import VaultRules
from integration.backup.stateful.server import Server

GROUPS = {
    "clients": ClientRules,
    "undo": UndoRules,
    "undo_options": UndoOptionRules,
    "deployments": DeploymentRules,
    "atomic": AtomicRules,
    "subscriber": SubscriberRules,
    "aging": AgingRules,
    "restore": RestoreRules,
    "selections": SelectionRules,
    "purges": PurgeRules,
    "time_travel": TimeTravelRules,
    "branches": BranchRules,
    "vaults": VaultRules,
    "erasure": ErasureRules,
    "lineage": LineageRules,
    "constraints": ConstraintRules,
    "standby": StandbyRules,
    "restart": RestartRules,
    "compaction": CompactionRules,
    "interruptions": InterruptionRules,
    "keeping": KeepingRules,
}
CRASHING_GROUPS = ("compaction", "interruptions")  # these need the patch `fast_compaction`
SOLITARY_GROUPS = ("lineage", "purges")  # these cannot be combined with others
WITH_KEEPING = ("keeping", "clients", "undo", "restore", "time_travel", "erasure", "restart")  # it has its own vault
DEFAULT_GROUPS = tuple(name for name in GROUPS if name not in (*CRASHING_GROUPS, *SOLITARY_GROUPS, "keeping"))
BESIDE_CONSTRAINTS = (
    "branches",
    "vaults",
    "erasure",
    "standby",
    "restart",
)  # the others' writes would not observe them
BATCH = 9  # histories per seed and server. Every job reads the whole log, so more would be slower
STEPS = 12  # per history; a step may be several commands


@dataclass(frozen=True)
class Rule:
    group_name: str
    method: Callable


RULES = {
    name: Rule(group_name, member)
    for group_name, group in GROUPS.items()
    for name, member in vars(group).items()
    if hasattr(member, "step")
}


@dataclass
class Failure:
    error: Exception
    transcript: list[str]
    server_errors: list[str]

    @property
    def kind(self):
        return getattr(self.error, "kind", type(self.error).__name__)

    def __str__(self):
        return "\n".join([*self.transcript, f"{type(self.error).__name__}: {self.error}"])


@dataclass
class Report:
    """passed: histories that ran all of their steps. steps: how often each rule ran."""

    passed: int = 0
    steps: Counter = field(default_factory=Counter)
    failures: list[Failure] = field(default_factory=list)


def run_batch(command, report, batch_seed, names=DEFAULT_GROUPS, shrink=False):
    """Runs the histories of one seed on a new server. Raises the error of the first that fails.

    names: the groups and single rules to use. Only odd seeds use those of `aging`, and with them an aged server.
    For every other pair of seeds, the server keeps dropped tables of any size, and restores whole tables by copying.

    In a longer run Hypothesis would spend most of its examples on variations of earlier ones. The first few are
    independent of each other, as long as a health check is enabled.
    """
    rules = [RULES[name] for name in RULES if {name, RULES[name].group_name} & set(names)]
    rules = [one for one in rules if batch_seed % 2 or one.group_name != "aging"] or rules
    machine, server = machine_class(report, rules), new_server(command, rules, keeps_tables=batch_seed % 4 >= 2)
    options = settings(hypothesis_settings(BATCH, shrink), stateful_step_count=STEPS + 1)
    try:
        run_state_machine_as_test(seed(batch_seed)(lambda: machine(server)), settings=options)
    finally:
        server.discard()


def hypothesis_settings(histories, shrink=False):
    return settings(
        max_examples=histories,
        phases=[Phase.generate, Phase.shrink] if shrink else [Phase.generate],
        database=None,
        deadline=None,
        derandomize=False,
        report_multiple_bugs=False,
        suppress_health_check=[check for check in HealthCheck if check != HealthCheck.large_base_example],
        verbosity=Verbosity.quiet,
    )


def new_server(command, rules, keeps_tables=False):
    groups = {one.group_name for one in rules}
    patches = ["fast_compaction"] * bool(groups & {*CRASHING_GROUPS}) + ["fast_standby"] * ("standby" in groups)
    patches += ["eager_keeping", "copied_restores"] * (keeps_tables or "keeping" in groups)
    patches += ["short_sweeps"]
    return Server(command, patches, is_aged="aging" in groups)


def machine_class(report, rules):
    groups = list(dict.fromkeys(GROUPS[one.group_name] for one in rules))

    class History(*reversed(groups)):  # a group may extend an earlier one
        enabled = frozenset()
        steps = 0
        has_failed = False

        @initialize(data=st.data())
        def begin(self, data):
            self.data = data
            assume(self.choose(range(1000)))  # skips the example of all zeros, with which every batch would begin
            enabled = {group for group in groups if self.choose(range(100)) >= 100 * (1 - group.share)}
            beside = [GROUPS[name] for name in BESIDE_CONSTRAINTS if GROUPS[name] in groups]
            if ConstraintRules in enabled or (ConstraintRules in groups and enabled <= {*beside}):
                enabled = {ConstraintRules, *(one for one in beside if one in enabled or self.choose([0, 0, 1]))}
            self.start(data, enabled)

        def start(self, data, enabled):
            self.data, self.enabled = data, enabled
            self.run_step(type(self).set_up)

        def run_rule(self, method):
            self.run_step(method)
            self.steps += 1
            report.steps[method.__name__] += 1

        def run_step(self, method):
            try:
                self.server.ensure_started()  # aging it can fail like a rule
                method(self)
                self.check_state()
            except KeyboardInterrupt:
                self.has_failed = True  # an error in `clean_up` would replace the interrupt
                raise
            except Exception as error:
                self.has_failed = True
                report.failures.append(Failure(error, self.transcript, self.server.errors[-3:]))
                error.add_note("\n".join(["The history:", *self.transcript]))
                raise

        def teardown(self):
            try:
                if self.transcript and not self.has_failed:
                    self.run_step(type(self).finish)
            finally:
                self.server.companions.close()
                if self.has_failed:
                    self.server.discard()
            if self.transcript and not self.has_failed:
                self.clean_up()
                report.passed += self.steps == STEPS

    def as_rule(group, method, name):
        def run(self, data):
            self.data = data
            self.run_rule(method)

        run.__name__ = name
        return precondition(lambda self: group in self.enabled and method.step.when(self))(rule(data=st.data())(run))

    numbers = count()
    for one in rules:
        for _ in range(one.method.step.weight):  # Hypothesis picks uniformly, and shrinks towards the first by name
            name = f"rule_{next(numbers):03d}_{one.method.__name__}"
            setattr(History, name, as_rule(GROUPS[one.group_name], one.method, name))
    return History
