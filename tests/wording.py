"""Words of vagus that several files of tests look for, where there is no code or state to ask instead.

Other wording stands in the one file that tests its message. To reword a message changes this file or that one.
"""

# Moves, and the ledger
MOVE_DONE = "done at both ends"
DOWN_AT_BOTH_ENDS = "down at both ends"
NOT_PROVEN = "is not proven"
PROVEN_LONG_ENOUGH = "has been proven from both ends"
PREFERRED_TO = "and comes before"
GOOD_FOR = "has been good for"
BETTER_PATH = "better by the margin"
TRIAL_FAILED = "failed its trial"
RETRY_IN = "tried again in"
NOT_VERIFIED = "does not verify"
ADOPTED = "by itself: taken over"
DAMPED = "moves again in"
PLAN_UNDER_WAY = "a plan is under way"
DRY_RUN_REFUSED = "would be refused"
NAME_THE_PAIRS = "name the pairs"
ALREADY_ON_BACKUP = "on backup already"
DRILL_ABORTED = "its controller stopped during it"
ORPHANED = "no controller is reachable"
PERMITTED = "the controller has permitted the move"

# Controllers
LEADER = "leads under epoch"
NOT_LEADER = "does not lead"
ASK_THE_LEADER = "ask the one that does"
WINDOWS_OF = "maintenance windows of"
SELF_DOUBT = "the controller is in doubt about itself"
SESSION_LOST = "broker session lost"

# Links, nodes and quorum
LINK_UP = "both ends see it up"
SEES_DOWN = "sees it down"
BURST_LOST = "burst probes lost"
AGENT_STOPPED = "its agent was stopped"
LEADER_CHANGES = "leader changes in"
LOAD_SPIKE = "load spike on"
TEST_NOTIFICATION = "If you can read this"

# The kernel, and the doctor
CGNAT_DROPPED = "Tailscale's firewall drops"
CGNAT_PASSES = "no firewall rule drops"
RULE_BEFORE_OURS = "caught before our rule"
ADDRESS_MISSING = "is on no interface"
INTERFACE_GONE = "is missing or down"
INBOUND_ON = "when it comes in on"
ROUTE_IMPOSSIBLE = "which cannot stand"
LEFT_BEHIND = "left by an earlier run"
CONNTRACK_FAILED = "cannot be forgotten"
FIT = "fit to fail over"
NO_TIMESTAMPS = "does not tell when a packet came"

# Settings, files and clocks
RELOADED = "configuration read again"
RELOAD_REFUSED = "the configuration was not taken, and the old one stays"
NEEDS_RESTART = "and needs a restart"
SUGGESTION = "did you mean"
PORT_TAKEN = "another program listens there"
UNREADABLE = "may not be read"
NEWER_FORMAT = "written by a newer release"
MEMORY_ONLY = "kept in memory only"
MAKE_DIRECTORY = "make its directory"
MAKE_ROOM = "make room on its disk"
CLOCK_SET = "this machine's clock was set"
TIMES_CORRECTED = "times written in the last"

# Accounts
UNKNOWN_TOKEN = "does not know this token"
NEEDS_OPERATOR = "this needs an operator"
TOKEN_FORBIDDEN = "cannot change accounts"
NEW_PASSWORD = "has a new password; its sessions end"
USER_REMOVED = "with its sessions and tokens"
FIRST_PASSWORD = "told only now"

# Rollouts
NO_ROLLOUT = "no rollout now"
FORCE_NEEDS_REASON = "it takes the reason"
STANDBY_LOST = "lost its standby"
NOTHING_CHANGED = "nothing was changed anywhere"
NO_RELEASE = "there is no release in"
UNKNOWN_VARIABLE = "there is no such variable"
JOINED = "added by a line"
BRING_BACK = "Bring it back"
