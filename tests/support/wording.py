"""Phrases from vagus's messages that several test files look for.

Tests use them only where there is no code or state to check instead. A phrase that only one test file needs stays in
that file. Rewording a message therefore means changing a single file: this one or that test file.
"""

# Messages about moves, and entries in the log of decisions and commands.
MOVE_DONE = "done at both ends"
WENT_DOWN = "went down"
NOT_PROVEN = "is not proven"
CANNOT_TAKE_OVER = "cannot take over"
RECOVERED = "recovered"
PREFERRED_TO = "and is preferred to"
GOOD_FOR = "has worked for"
BETTER_PATH = "clearly better"
TRIAL_FAILED = "the last move to it failed"
RETRY_IN = "It can be retried in"
NOT_VERIFIED = "changed the route without verifying it"
ADOPTED = "on its own"
DAMPED = "can move again in"
PLAN_UNDER_WAY = "a plan is running"
DRY_RUN_REFUSED = "would be refused"
NAME_THE_PAIRS = "specify pairs"
ALREADY_ON_BACKUP = "already on the backup"
DRILL_ABORTED = "the controller stopped during the drill"
ORPHANED = "no controller is reachable"
PERMITTED = "the controller has permitted the move"

# Messages about controllers and leadership.
LEADER = "is the leader in epoch"
NOT_LEADER = "is not the leader"
ASK_THE_LEADER = "use the leading controller"
SELF_DOUBT = "the controller lost contact with the fleet"
SESSION_LOST = "broker session lost"

# Messages about links, nodes and etcd's quorum.
LINK_UP = "both ends see it up"
NO_REPLIES = "neither end gets replies"
BURST_LOST = "burst probes lost"
AGENT_STOPPED = "its agent was stopped"
LEADER_CHANGES = "leader changes in"
LOAD_SPIKE = "load spike on"
TEST_NOTIFICATION = "If you can read this"

# Messages about the kernel's network state, and from `vagus-agent doctor`.
CGNAT_DROPPED = "Tailscale's firewall drops"
CGNAT_PASSES = "no firewall rule drops"
RULE_BEFORE_OURS = "matches a rule before ours"
ADDRESS_MISSING = "is not on any interface"
INTERFACE_GONE = "is missing or down"
INBOUND_ON = "when it arrives on"
ROUTE_IMPOSSIBLE = "whose route cannot be installed"
LEFT_BEHIND = "left by an earlier run"
CONNTRACK_FAILED = "cannot be flushed"
FIT = "ready to fail over"
NO_TIMESTAMPS = "has no receive timestamps"

# Messages about settings, files and clocks.
RELOADED = "configuration reloaded"
RELOAD_REFUSED = "reload failed, keeping the old configuration"
NEEDS_RESTART = "restart required to apply"
SUGGESTION = "did you mean"
PORT_TAKEN = "the port is already in use"
UNREADABLE = "is not readable"
NEWER_FORMAT = "written by a newer release"
MEMORY_ONLY = "kept in memory only"
MAKE_DIRECTORY = "create its directory"
MAKE_ROOM = "free some disk space"
CLOCK_SET = "this machine's clock was set"
TIMES_CORRECTED = "timestamps from the last"

# Messages about user accounts and tokens.
UNKNOWN_TOKEN = "the token is invalid or has expired"
NEEDS_OPERATOR = "this requires the operator role"
TOKEN_FORBIDDEN = "cannot change accounts"
NEW_PASSWORD = "password changed; sessions ended"
USER_REMOVED = "including sessions and tokens"

# Messages from rollouts and playbooks.
NO_ROLLOUT = "cannot start a rollout"
FORCE_NEEDS_REASON = "it requires a reason"
STANDBY_LOST = "lost its second path"
NOTHING_CHANGED = "no host was changed"
NO_RELEASE = "there is no release in"
UNKNOWN_VARIABLE = "unknown variable"
JOINED = "added with a join line"
BRING_BACK = "Restore the host"
