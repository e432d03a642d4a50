# The main process of vagus-names.service between updates: `sh wait.sh AGENT_LINK PATHS COMMAND...`.
#
# Runs the command when one of the paths, given one to a line, or the sockets on the DNS port change. It also runs the
# command periodically, and more often while AGENT_LINK is missing. If the command fails, this script ends, and the unit
# removes the names that nobody would update.
set -fu
IFS='
'
agent_link=$1
paths=$2
shift 2
export LC_ALL=C
poll_s=5
# A second run follows each change, because its cause may not be complete: the agent installs routes after it saves the
# roster, and a container takes a moment to start.
follow_up_s=15
# A running agent saves a peer's new name at once, which changes one of the paths. Otherwise only a run finds the name.
with_agent_s=900
without_agent_s=180

seen=nothing
due_s=0
waited_s=0
while sleep "$poll_s"; do
    waited_s=$((waited_s + poll_s))
    # The second field is a socket's local address, and the kernel writes port 53 as 0035.
    current=$(
        stat -L -c '%n %i %z' -- $paths 2>/dev/null
        exec grep -Ehos '^ *[0-9]+: [0-9A-F]+:0035' /proc/net/udp /proc/net/udp6
    )
    if [ "$current" != "$seen" ]; then
        due_s=$follow_up_s
    elif [ "$waited_s" -ge "$due_s" ] || { [ "$waited_s" -ge "$without_agent_s" ] && [ ! -L "$agent_link" ]; }; then
        due_s=$with_agent_s
    else
        continue
    fi
    seen=$current
    waited_s=0
    "$@" || exit
done
