"""Setup shared by all test tiers: default signal handling and umask, random seeds, groups and the summary."""

from __future__ import annotations

import fcntl
import gc
import os
import signal
import subprocess
from collections.abc import Generator
from pathlib import Path
from types import FrameType

import pytest
from hypothesis.internal.conjecture import providers

from support import seed_share
from support.groups import group_of, may_have_quick_tests, start_rank
from support.run_summary import Recorder
from vagus_controller.models.labels import use_labels
from vagus_protocol.path_names import name_overlay
from vagus_runtime import names


def _ignore_signal(_number: int, _frame: FrameType | None) -> None:
    """Ignore a signal. Unlike SIG_IGN, this handler is not inherited by child processes."""


def _reset_ignored_signals() -> None:
    """Replace ignored signals with handlers, so that child processes react to signals normally.

    nohup and background shells set signals to SIG_IGN. Programs that a test starts would inherit that, and ignore the
    signals that the test sends them.
    """
    for signum in signal.valid_signals() - {signal.SIGPIPE, signal.SIGXFSZ}:
        if signal.getsignal(signum) is signal.SIG_IGN:
            signal.signal(signum, signal.default_int_handler if signum == signal.SIGINT else _ignore_signal)


_reset_ignored_signals()
# Root may have a strict umask, but files that tests copy to a host or share with another user must be readable.
os.umask(0o022)
# With Python's default threshold of 700, garbage collection takes up to a sixth of the test run.
gc.set_threshold(50_000)
# Hypothesis mixes the constants of all imported source files into its examples, and has no setting against that.
# Rewording a message or running one file alone would then change the examples, despite the fixed seed.
pytest.MonkeyPatch().setattr(providers, "is_local_module_file", lambda _path: False)


@pytest.fixture(autouse=True)
def _empty_name_cache() -> None:
    """Give each test its own resolver, so that it cannot see the addresses that an earlier test looked up."""
    names._resolver = names._CachingResolver()


@pytest.fixture(autouse=True)
def _reset_names() -> None:
    """Start each test like a new process, which knows no labels, nor whether its fleet uses Tailscale."""
    name_overlay(tailscale=False)
    use_labels({})


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--group", choices=("quick", "rest"), help="run only this group's tests (see tests/support/groups.py)"
    )
    parser.addoption(
        "--only-files",
        type=lambda text: set(text.split(",")),
        help="collect only these files, for scripts/test --since",
    )
    parser.addoption("--results-fd", type=int, help="append the results to this file descriptor, for scripts/test")


def _group(item: pytest.Item) -> str:
    return group_of(item.nodeid, slow=item.get_closest_marker("slow") is not None)


def _is_plain_run(config: pytest.Config) -> bool:
    """Return whether the command names neither a group nor a part of tests/."""
    everything = (config.rootpath, config.rootpath / "tests")
    paths = [(config.invocation_params.dir / argument).resolve() for argument in config.args]
    return not config.getoption("group") and all(path in everything for path in paths)


def _selected_group(config: pytest.Config) -> str | None:
    return "quick" if _is_plain_run(config) else config.getoption("group")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keep a quick run, or a run of chosen files, from importing the files that have no test for it."""
    files = config.getoption("only_files")
    if not files and _selected_group(config) != "quick":
        return None
    path = collection_path.relative_to(config.rootpath).as_posix() + ("/" if collection_path.is_dir() else "")
    if files and not any(file.startswith(path) for file in files):
        return True
    if _selected_group(config) != "quick":
        return None
    lacks_root = os.geteuid() != 0 and _is_plain_run(config) and not path.startswith("tests/unit/")
    return True if lacks_root or not may_have_quick_tests(path) else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if group := _selected_group(config):
        unsampled = seed_share.unsampled(item.nodeid for item in items if item.get_closest_marker("sampled"))
        dropped = dict.fromkeys(item for item in items if _group(item) != group or item.nodeid in unsampled)
        config.hook.pytest_deselected(items=list(dropped))
        items[:] = [item for item in items if item not in dropped]
    items.sort(key=lambda item: start_rank(item.nodeid))


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Let one xdist worker collect before the others, so that in a fresh clone only that one compiles byte code."""
    if not hasattr(session.config, "workerinput"):
        return (yield)
    with Path(session.config.option.basetemp).with_name("collecting").open("a") as lock_file:
        fcntl.flock(lock_file, fcntl.LOCK_EX)
        if os.fstat(lock_file.fileno()).st_size == 0:
            lock_file.write("done")
            return (yield)
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Show the captured output of a subprocess that failed or timed out, which its exception's message leaves out."""
    report = yield
    error = call.excinfo.value if call.excinfo else None
    if isinstance(error, subprocess.CalledProcessError | subprocess.TimeoutExpired):
        for name, output in (("stdout", error.stdout), ("stderr", error.stderr)):
            if output:
                text = output.decode(errors="replace") if isinstance(output, bytes) else output
                report.sections.append((f"{name} of the failed subprocess", text[-10_000:]))
    return report


def pytest_collection_finish() -> None:
    """Exempt the collected modules and tests from garbage collection, since they live until the run ends."""
    gc.freeze()


def pytest_report_header(config: pytest.Config) -> list[str]:
    part = "everything" if seed_share.PART is None else f"part {seed_share.PART} of {seed_share.PARTS}"
    lines = [f"random searches: seed {config.option.hypothesis_seed}, {part}"]
    if _is_plain_run(config):
        selection = "the quick tests" if os.geteuid() == 0 else "the quick unit tests, which need no root"
        lines.append(f"running only {selection}; name a file or a tier's folder to run all of its tests")
    return lines


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    if config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = seed_share.SEED
    descriptor = config.getoption("results_fd")
    if descriptor is not None and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(descriptor))
