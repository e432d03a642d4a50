"""Renders the links section of `vagusctl watch`.

The section has one row per pair, with the worst pair first, and one column per path. If there are too many pairs to
list, a matrix above the rows summarises the pairs between every two sites.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from rich.text import Text

from vagus_controller.ctl.ratings import state_label
from vagus_controller.ctl.styles import text
from vagus_controller.ctl.symbols import GAP, Symbols, header_row, overflow_line, row, section_title
from vagus_controller.ctl.tables import duration, percent, transport, worst_measurement
from vagus_controller.models.phrases import count
from vagus_controller.models.records import Severity, rank, worst
from vagus_controller.models.views import FleetView, PairView, PathView
from vagus_protocol.path_names import path_label

_MAX_NAME_WIDTH: Final = 40
_MIN_CELL_WIDTH, _MAX_CELL_WIDTH = 13, 28
_STATUS_WIDTH: Final = 17
# The "why" column is shown only if the other columns leave at least this many characters free.
_MIN_REASON_WIDTH: Final = 30
# The site-by-site matrix is shown only if the section has at least this many lines.
_MIN_MATRIX_LINES: Final = 8
_MAX_SITE_WIDTH: Final = 12
# Up to this many nodes without a site are shown under their own names. More would crowd out the real sites.
_MAX_UNGROUPED: Final = 3
_OTHER_NODES: Final = "other nodes"


def primary_path(pair: PairView) -> str:
    return pair.paths[0].path if pair.paths else ""


def is_moved(pair: PairView) -> bool:
    return any(path != primary_path(pair) for path in (pair.assigned, *pair.observed))


class _LinksLayout(NamedTuple):
    """The columns of the links section. `hidden_paths` counts the paths that do not fit."""

    paths: tuple[str, ...]
    hidden_paths: int
    widths: tuple[int, ...]
    has_reason: bool


def render_links(fleet: FleetView, ages: Mapping[str, float], room: int, width: int, symbols: Symbols) -> list[Text]:
    """Return the links section in at most `room` lines, starting with its heading.

    `ages` holds the age of each pair's data in seconds.
    """
    severities = {pair.name: pair.severity for pair in fleet.pairs}
    title = section_title("LINKS", list(severities.values()))
    layout = _fit_layout(fleet.pairs, len(title), width)
    more = f" +{layout.hidden_paths}" if layout.hidden_paths else ""
    names = (
        *map(path_label, layout.paths[:-1]),
        *(f"{path_label(path)}{more}" for path in layout.paths[-1:]),
        "status",
        *(("why",) if layout.has_reason else ()),
    )
    lines = [header_row((title, *names), layout.widths)]
    if not fleet.pairs:
        return [*lines, text("no pairs yet")][:room]
    room -= 1
    if len(fleet.pairs) > room >= _MIN_MATRIX_LINES:
        lines += (sites := _site_summary(fleet, severities, room // 2, width, symbols))
        room -= len(sites)
    pairs = sorted(fleet.pairs, key=lambda pair: (-rank(severities[pair.name]), pair.nodes))
    shown = len(pairs) if len(pairs) <= room else max(room - 1, 0)
    lines += [
        _pair_row(pair, ages.get(pair.name, 0.0), severities[pair.name], layout, symbols) for pair in pairs[:shown]
    ]
    if shown < len(pairs) and room > 0:
        lines.append(overflow_line(severities[pair.name] for pair in pairs[shown:]))
    return lines


def _fit_layout(pairs: tuple[PairView, ...], title_width: int, width: int) -> _LinksLayout:
    """Choose the columns that fit into `width`.

    The pair's name and status always get a column. The remaining space goes to the paths, primary path first.
    """
    longest = max((len(pair.name) for pair in pairs), default=0)
    name_width = min(max(longest, title_width), _MAX_NAME_WIDTH, max(width // 3, 8))
    paths = tuple(dict.fromkeys(path.path for pair in pairs for path in pair.paths))
    spare = width - name_width - GAP - _STATUS_WIDTH - GAP
    fit = max(min(len(paths), (spare + GAP) // (_MIN_CELL_WIDTH + GAP)), 0)
    cell_width = min((spare + GAP) // fit - GAP, _MAX_CELL_WIDTH) if fit else 0
    spare -= fit * (cell_width + GAP)
    has_reason = spare >= _MIN_REASON_WIDTH
    widths = (name_width, *[cell_width] * fit, _STATUS_WIDTH, *((spare,) if has_reason else ()))
    return _LinksLayout(paths[:fit], len(paths) - fit, widths, has_reason)


def _pair_row(pair: PairView, age: float, severity: Severity, layout: _LinksLayout, symbols: Symbols) -> Text:
    by_name = {path.path: path for path in pair.paths}
    cells = [
        _path_cell(pair, by_name[name], cell, symbols) if name in by_name else Text("")
        for name, cell in zip(layout.paths, layout.widths[1:], strict=False)
    ]
    return row(
        (
            text(pair.name, severity if rank(severity) > rank(Severity.INFO) else None),
            *cells,
            _status_cell(pair, age, symbols),
            *((text(pair.summary.brief),) if layout.has_reason else ()),
        ),
        layout.widths,
    )


def _path_cell(pair: PairView, path: PathView, width: int, symbols: Symbols) -> Text:
    """Render the cell for one path of a pair.

    The cell shows whether the path carries traffic, a severity symbol, the state, the round-trip time and the loss. If
    space is short, the state is truncated first, because the symbol already shows whether the path is healthy.
    """
    senders = pair.observed.count(path.path)
    mark = (symbols.proven if path.proven else symbols.unproven, symbols.one_way, symbols.traffic)[senders]
    severity = path.severity
    loss = worst_measurement(path, "loss_10s")
    rtt = worst_measurement(path, "rtt_s")
    figures = " ".join(
        (*((duration(rtt),) if rtt is not None else ()), *((percent(loss),) if loss and loss >= 0.005 else ()))
    )
    room = max(width - 5 - len(figures), 1)
    state = text(_path_label(path, room), severity)
    state.truncate(room, overflow="ellipsis")
    cell = Text().append(f"{mark} ", style="" if senders or path.proven else "yellow")
    cell.append_text(text(f"{symbols.severity[severity]} ", severity)).append_text(state)
    return cell.append(f" {figures}" if figures else "")


def _path_label(path: PathView, room: int) -> str:
    """Return the transport (LAN, direct or relay) of a healthy link, and the state of any other link."""
    if path.verdict.severity is not Severity.OK or not path.transport:
        return state_label(path.verdict.state).replace("-", " ")
    label = transport(path)
    return "relay" if path.transport == "relayed" and len(label) > room else label


def _status_cell(pair: PairView, age: float, symbols: Symbols) -> Text:
    severity = pair.status_severity
    if pair.status == "settled" and pair.cut_off:
        return text(f"{symbols.severity[severity]} {'node down' if pair.unreachable else 'cut off'}", severity)
    if pair.status == "settled" and pair.assigned == primary_path(pair):
        return text(f"on {path_label(pair.assigned)}" if not is_moved(pair) else "failing back")
    label = {
        "settled": f"on {path_label(pair.assigned)}",
        "waiting": "waits",
        "recommended": "approve?",
        "held": f"held on {path_label(pair.assigned)}",
    }.get(pair.status, pair.status)
    cell = text(f"{symbols.severity[severity]} {label}", severity)
    return cell.append(f" {duration(pair.since_s + age)}")


# --- site matrix -----------------------------------------------------------------------------------------------------


class _SiteCell(NamedTuple):
    worst: Severity
    impaired: int
    total: int


def _site_summary(
    fleet: FleetView, severities: Mapping[str, Severity], room: int, width: int, symbols: Symbols
) -> list[Text]:
    """Return lines that summarise the pairs of nodes, grouped by the two sites that each pair connects.

    Each group shows its worst severity, and how many of its pairs are impaired or moved. The groups form a site-by-site
    matrix if there is room. Otherwise only the groups with the worst problems are listed.
    """
    few = sum(not node.site for node in fleet.nodes) <= _MAX_UNGROUPED
    site_of = {node.name: node.site or (node.name if few else _OTHER_NODES) for node in fleet.nodes}
    between: dict[tuple[str, str], list[Severity]] = {}
    for pair in fleet.pairs:
        site_a, site_b = sorted(site_of.get(node, _OTHER_NODES) for node in pair.nodes)
        between.setdefault((site_a, site_b), []).append(severities[pair.name])
    cells = {
        sites: _SiteCell(worst(values), sum(severity is not Severity.OK for severity in values), len(values))
        for sites, values in between.items()
    }
    names = sorted({site for sites in cells for site in sites})
    column = min(max(map(len, names)), _MAX_SITE_WIDTH)
    if len(names) < 2:
        return []
    if len(names) + 1 <= room and (column + GAP) * (len(names) + 1) <= width:
        widths = [column] * (len(names) + 1)
        lines = [row(("by site", *names), widths, style="underline").append("  impaired or moved", style="dim")]
        for line in names:
            values = [cells.get((name, line)) for name in names]
            lines.append(row((line, *(_matrix_cell(cell, symbols) for cell in values)), widths))
        return lines
    return _worst_sites(cells, room, width, symbols)


def _matrix_cell(cell: _SiteCell | None, symbols: Symbols) -> Text:
    if cell is None:
        return Text("")
    return text(f"{symbols.severity[cell.worst]} {cell.impaired or ''}".rstrip(), cell.worst)


def _worst_sites(cells: Mapping[tuple[str, str], _SiteCell], room: int, width: int, symbols: Symbols) -> list[Text]:
    impaired = sorted(
        ((sites, cell) for sites, cell in cells.items() if cell.impaired),
        key=lambda item: (-rank(item[1].worst), -item[1].impaired, item[0]),
    )
    healthy = len(cells) - len(impaired)
    lines = []
    for (site_a, site_b), cell in impaired[: room - 1]:
        location = f"within {site_a}" if site_a == site_b else f"{site_a} and {site_b}"
        label = f"{location}: {cell.impaired} of {count(cell.total, 'link')} impaired or moved"
        lines.append(text(f"{symbols.severity[cell.worst]} {label}", cell.worst))
    hidden = len(impaired) - len(lines)
    more = f"{count(hidden, 'more pair')} of sites with impaired links; " if hidden else ""
    lines.append(text(f"{more}{count(healthy, 'pair')} of sites healthy"))
    for line in lines:
        line.truncate(width, overflow="ellipsis")
    return lines
