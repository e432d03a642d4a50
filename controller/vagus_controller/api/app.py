"""Builds the web application and serves it in the daemon's event loop."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Final, cast
from urllib.parse import urlsplit

from litestar import Litestar, Router
from litestar.datastructures import MutableScopeHeaders, State
from litestar.handlers import HTTPRouteHandler
from litestar.openapi import OpenAPIConfig
from litestar.openapi.spec import Components, SecurityScheme
from litestar.types import ControllerRouterHandler, Message, Scope

from vagus_controller.accounts.access import AccessManager
from vagus_controller.api.account_routes import account_routes
from vagus_controller.api.auth import SESSION_COOKIE, AuthMiddleware, SiteOrigin
from vagus_controller.api.channel_routes import channel_routes
from vagus_controller.api.check_routes import check_routes
from vagus_controller.api.compression import with_compression
from vagus_controller.api.guide_routes import guide_routes
from vagus_controller.api.head import with_head_support
from vagus_controller.api.heartbeat_routes import heartbeat_routes
from vagus_controller.api.history_routes import history_routes
from vagus_controller.api.joining_routes import joining_routes
from vagus_controller.api.login import login_routes
from vagus_controller.api.openapi import OpenApiRenderer
from vagus_controller.api.page import page_routes
from vagus_controller.api.problems import EXCEPTION_HANDLERS, MAX_BODY_BYTES, report_unsaved, with_error_responses
from vagus_controller.api.profile_routes import profile_routes
from vagus_controller.api.push_routes import push_routes
from vagus_controller.api.routes import ProblemSource, api_routes, monitoring_routes
from vagus_controller.api.serving import listen, listen_on_lan, listen_on_tailnet, serve_until_cancelled
from vagus_controller.api.settings_routes import settings_routes
from vagus_controller.api.shared_line_routes import shared_line_routes
from vagus_controller.api.status_page import status_routes
from vagus_controller.api.stream import ChangeFeed
from vagus_controller.api.upgrade_routes import upgrade_routes
from vagus_controller.api.validation import store_body
from vagus_controller.checks.editor import CheckEditor
from vagus_controller.checks.listing import CheckListing
from vagus_controller.config import HttpConfig
from vagus_controller.history.availability import Availability
from vagus_controller.joining.profile_editor import ProfileEditor
from vagus_controller.models.chart_views import ChartSource
from vagus_controller.models.shared_lines import SharedEnrolment
from vagus_controller.models.views import Enrolment, HistoryReader, Operator
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_controller.settings.store import SettingsStore
from vagus_controller.upgrade.checklist import Checklist
from vagus_controller.upgrade.orders import Upgrades
from vagus_controller.upgrade.rollout import RolloutProcess
from vagus_controller.views.guide import Guide
from vagus_protocol import __version__
from vagus_protocol.path_names import OVERLAY, OVERLAY_HEADER, path_label
from vagus_runtime import extras
from vagus_runtime.settings import ConfigError

_MAX_CONNECTIONS: Final = 300
# The size limit for request headers is high, because browsers do not separate cookies by port. A browser therefore also
# sends us the cookies of every other web server on this host. There can be up to 180 cookies of 4 kB each.
_MAX_HEADER_BYTES: Final = 800 * 1024
# Default response headers, which a route may override.
_DEFAULT_HEADERS: Final = {
    "Content-Security-Policy": "default-src 'self'; base-uri 'none'; form-action 'self'; "
    "frame-ancestors 'none'; object-src 'none'",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-store",
}


def create_app(
    operator: Operator,
    history: HistoryReader,
    changes: ChangeFeed,
    access: AccessManager,
    problems: ProblemSource,
    charts: ChartSource,
    http: HttpConfig,
    notes: ProblemSource = list,
    clock: Callable[[], float] = time.time,
    *,
    settings: SettingsStore,
    enrolment: Enrolment,
    shared_lines: SharedEnrolment,
    heartbeat: HeartbeatSender | None = None,
    availability: Availability | None = None,
    upgrades: Upgrades | None = None,
    rollout: RolloutProcess | None = None,
    guide: Guide | None = None,
    checklist: Checklist | None = None,
    profiles: ProfileEditor | None = None,
    checks: CheckListing | None = None,
    check_editor: CheckEditor | None = None,
) -> Litestar:
    """Build the Litestar application.

    `problems` returns the errors that stop the controller from working. `notes` returns less serious warnings. The
    /healthz route shows both lists.
    """
    site = SiteOrigin(http.url)
    availability = availability or Availability()
    oidc = _oidc_routes(access, site, http, clock)
    renderer = OpenApiRenderer()
    return Litestar(
        before_request=store_body,
        route_handlers=[
            Router(
                "/api/v1",
                route_handlers=with_error_responses(
                    api_routes(operator, history, changes, checks),
                    history_routes(operator, charts, availability, clock, checks),
                    account_routes(access),
                    settings_routes(operator, settings, check_editor, checks),
                    channel_routes(operator, settings),
                    heartbeat_routes(heartbeat or HeartbeatSender(clock), settings),
                    guide_routes(guide or Guide()),
                    joining_routes(enrolment, operator, profiles),
                    profile_routes(profiles),
                    check_routes(checks, check_editor, history),
                    shared_line_routes(shared_lines, profiles),
                    upgrade_routes(upgrades or Upgrades(), rollout or RolloutProcess(http), checklist),
                ),
                after_request=report_unsaved,
            ),
            *monitoring_routes(operator, changes, problems, notes, checks.current if checks else tuple),
            *login_routes(access, site, http.session_s, urlsplit(http.oidc.issuer).hostname or "" if http.oidc else ""),
            *oidc,
            *push_routes(checks.inbox if checks else None),
            *status_routes(http.public_status, operator, availability.nodes, clock, checks),
            *cast("Sequence[ControllerRouterHandler]", page_routes(http.ssh_tunnel(settings.config.join))),
        ],
        middleware=[AuthMiddleware(access, site), with_compression],
        lifespan=[access.running],
        exception_handlers=EXCEPTION_HANDLERS,
        before_send=[_add_headers],
        request_max_body_size=MAX_BODY_BYTES,
        logging_config=None,
        state=State({"changes": changes}),
        openapi_config=OpenAPIConfig(
            title="vagus controller",
            version=__version__,
            description="Monitor and control a vagus fleet. Errors are RFC 9457 problem details.",
            # Serve only the OpenAPI document: an interactive viewer would load scripts from other hosts.
            openapi_router=renderer.router("/api/v1/openapi.json"),
            render_plugins=[renderer],
            components=Components(
                security_schemes={
                    "token": SecurityScheme(type="http", scheme="bearer"),
                    "session": SecurityScheme(type="apiKey", security_scheme_in="cookie", name=SESSION_COOKIE),
                }
            ),
            security=[{"token": []}, {"session": []}],
        ),
    )


def _oidc_routes(
    access: AccessManager, site: SiteOrigin, http: HttpConfig, clock: Callable[[], float]
) -> tuple[HTTPRouteHandler, ...]:
    """Return the OpenID Connect routes, if configured. Raises `ConfigError` if their optional libraries are missing."""
    if http.oidc is None:
        return ()
    try:
        from vagus_controller.api.oidc import OidcProvider, oidc_routes
    except ImportError as error:
        raise ConfigError([f"http.oidc cannot be used: {error}; {extras.remedy('oidc')}"]) from None
    return oidc_routes(access, site, OidcProvider(http, clock), http.session_s)


async def _add_headers(message: Message, _scope: Scope) -> None:
    if message["type"] == "http.response.start":
        headers = MutableScopeHeaders.from_message(message)
        for name, value in _DEFAULT_HEADERS.items():
            headers.setdefault(name, value)
        headers[OVERLAY_HEADER] = path_label(OVERLAY)


async def serve(app: Litestar, http: HttpConfig) -> None:
    """Serve the application until cancelled, then close open connections within a few seconds.

    Raises `OSError` with a readable message if it cannot listen.
    """
    await serve_until_cancelled(
        with_head_support(app),
        listen("the API", "http", http.host, http.port),
        *(listen_on_tailnet(http.tailnet_address, http.port) if http.tailnet_address else ()),
        *(listen_on_lan(http.lan_address, http.port) if http.lan_address else ()),
        max_connections=_MAX_CONNECTIONS,
        before_shutdown=app.state.changes.close,
        lifespan="on",
        h11_max_incomplete_event_size=_MAX_HEADER_BYTES,
        proxy_headers=bool(http.proxies),
        forwarded_allow_ips=[*http.proxies],
    )
