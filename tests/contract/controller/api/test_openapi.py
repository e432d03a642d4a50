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

from contract.api_harness import TOKEN, ApiServer, MemoryOperator
from contract.engine_operator import EngineOperator
from sim.engine.engine_harness import ControllerHarness
from support import seed_share
from support.accounts_under_test import VIEWER
from vagus_lab.polling import DEFAULT_TIMEOUT_S

POSITIVE, NEGATIVE = schemathesis.GenerationMode.POSITIVE, schemathesis.GenerationMode.NEGATIVE
BEARER = {"Authorization": f"Bearer {TOKEN}"}
load_all_checks()
# Any 4xx status counts as a rejection, including 413 for an oversized body.
SCHEMATHESIS_CONFIG = {"checks": {"negative_data_rejection": {"expected-statuses": ["4xx"]}}}


def leading_operator() -> EngineOperator:
    """Return an `EngineOperator` whose controller is the active one (not a standby) for the nodes a, b and c."""
    operator = EngineOperator()
    operator.harness = ControllerHarness()
    return operator


@pytest.fixture
def api_server(operator: MemoryOperator, tmp_path: Path) -> Iterator[ApiServer]:
    with ApiServer(tmp_path / "vagus.db", operator) as api_server:
        for number in range(5):
            api_server.record_event("a", f"event {number}")
            api_server.record_decision("a--b")
        yield api_server


# The event stream never ends, so test_api.py tests it instead.
SKIPPED_PATHS = {"/api/v1/stream"}


@pytest.mark.parametrize(
    ("operator", "examples"), [(leading_operator(), 8), (MemoryOperator(), 2)], ids=["brain", "samples"]
)
def test_every_response_conforms_to_the_openapi_document(
    api_server: ApiServer, operator: MemoryOperator, examples: int
) -> None:
    first = operator.fleet().pairs[0]
    # Names that exist in the fleet. Generated names would only ever produce 404.
    real_names = {"name": first.nodes[0], "pair": first.name, "subject": first.name, "path": "backup", "pause_id": 1}
    real_names |= {"incident_id": 12, "pairs": [first.name], "target": ""}
    schema = schemathesis.openapi.from_url(
        f"{api_server.url}/api/v1/openapi.json",
        headers=BEARER,
        timeout=DEFAULT_TIMEOUT_S,
        config=schemathesis.Config.from_dict(SCHEMATHESIS_CONFIG),
    )
    failures = []
    operations = [result.ok() for result in schema.get_all_operations()]
    assert len(operations) > 36
    for operation in operations:
        if operation.path in SKIPPED_PATHS:
            continue
        names = real_names | ({"name": VIEWER} if "/users" in operation.path else {})
        for mode, overrides in ((POSITIVE, {}), (POSITIVE, names), (NEGATIVE, {})):
            try:
                _check_operation(operation, mode, overrides, examples)
            except (FailureGroup, Failure, Unsatisfiable) as failure:
                failures.append(f"{operation.label} ({mode.value}): {failure}")
        if isinstance(operator, EngineOperator):
            # Advance the clock, so that moves in progress finish and moves of many pairs reach their next stage.
            operator.harness.run(1)
    assert not failures, "\n\n".join(failures)


def _check_operation(
    operation: schemathesis.APIOperation, mode: schemathesis.GenerationMode, overrides: dict[str, Any], examples: int
) -> None:
    @seed(seed_share.EXPLORED or seed_share.PART or 0)
    @given(case=operation.as_strategy(generation_mode=mode))
    @settings(
        max_examples=seed_share.examples(examples),
        deadline=None,
        database=None,
        phases=[Phase.explicit, Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    def check_case(case: schemathesis.Case) -> None:
        for part in (case.path_parameters, case.body):
            if isinstance(part, dict):
                part.update({key: value for key, value in overrides.items() if key in part})
        # OpenAPI cannot express which combinations of history parameters are valid.
        excluded = [positive_data_acceptance] if operation.path.endswith(("/history", "/history.csv")) else []
        case.call_and_validate(
            headers=BEARER, timeout=DEFAULT_TIMEOUT_S, checks=CHECKS.get_all(), excluded_checks=excluded
        )

    check_case()
