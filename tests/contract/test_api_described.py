"""Checks the API against its own OpenAPI document with schemathesis.

Every response must have a documented status and body. Valid requests must be accepted and invalid ones rejected.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis.errors import Unsatisfiable
from schemathesis.checks import CHECKS, Failure, FailureGroup, load_all_checks
from schemathesis.specs.openapi.checks import positive_data_acceptance

import share
from contract.brain_operator import BrainOperator
from contract.fleet_samples import TOKEN, MemoryOperator, Running
from door import VIEWER
from unit.brain_world import Floor
from vagus_lab.polling import PATIENCE_S

POSITIVE, NEGATIVE = schemathesis.GenerationMode.POSITIVE, schemathesis.GenerationMode.NEGATIVE
BEARER = {"Authorization": f"Bearer {TOKEN}"}
load_all_checks()
# Any 4xx status counts as a rejection, including 413 for an oversized body.
REFUSALS = {"checks": {"negative_data_rejection": {"expected-statuses": ["4xx"]}}}


def leading() -> BrainOperator:
    """Return an operator whose controller leads the nodes a, b and c."""
    operator = BrainOperator()
    operator.floor = Floor()
    return operator


@pytest.fixture
def running(operator: MemoryOperator, tmp_path: Path) -> Iterator[Running]:
    with Running(tmp_path / "vagus.db", operator) as running:
        for number in range(5):
            running.event("a", f"event {number}")
            running.decision("a--b")
        yield running


# The event stream never ends, so test_api.py tests it instead.
LEFT_OUT = {"/api/v1/stream"}


@pytest.mark.parametrize(("operator", "examples"), [(leading(), 8), (MemoryOperator(), 2)], ids=["brain", "samples"])
def test_every_response_conforms_to_the_openapi_document(
    running: Running, operator: MemoryOperator, examples: int
) -> None:
    first = operator.fleet().pairs[0]
    # Names that exist in the fleet. Generated names would only ever produce 404.
    known = {"name": first.nodes[0], "pair": first.name, "subject": first.name, "path": "backup", "pause_id": 1}
    known |= {"incident_id": 12, "pairs": [first.name], "target": ""}
    described = schemathesis.openapi.from_url(
        f"{running.url}/api/v1/openapi.json",
        headers=BEARER,
        timeout=PATIENCE_S,
        config=schemathesis.Config.from_dict(REFUSALS),
    )
    found = []
    operations = [result.ok() for result in described.get_all_operations()]
    assert len(operations) > 36
    for operation in operations:
        if operation.path in LEFT_OUT:
            continue
        names = known | ({"name": VIEWER} if "/users" in operation.path else {})
        for mode, over in ((POSITIVE, {}), (POSITIVE, names), (NEGATIVE, {})):
            try:
                _try(operation, mode, over, examples)
            except (FailureGroup, Failure, Unsatisfiable) as failure:
                found.append(f"{operation.label} ({mode.value}): {failure}")
        if isinstance(operator, BrainOperator):
            # Advance the clock so that trials finish and plans reach their next stage.
            operator.floor.run(1)
    assert not found, "\n\n".join(found)


def _try(
    operation: schemathesis.APIOperation, mode: schemathesis.GenerationMode, over: dict[str, Any], examples: int
) -> None:
    @seed(share.PART or 0)
    @given(case=operation.as_strategy(generation_mode=mode))
    @settings(
        max_examples=share.examples(examples),
        deadline=None,
        database=None,
        phases=[Phase.explicit, Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    def answers(case: schemathesis.Case) -> None:
        for part in (case.path_parameters, case.body):
            if isinstance(part, dict):
                part.update({key: value for key, value in over.items() if key in part})
        # OpenAPI cannot express which combinations of history parameters are valid.
        untold = [positive_data_acceptance] if operation.path.endswith(("/history", "/history.csv")) else []
        case.call_and_validate(headers=BEARER, timeout=PATIENCE_S, checks=CHECKS.get_all(), excluded_checks=untold)

    answers()
