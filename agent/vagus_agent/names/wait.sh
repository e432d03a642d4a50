# The main process of vagus-names.service between updates: `sh wait.sh PATHS COMMAND...`, with one path on each line.
#
# Runs the command when one of the paths or the sockets on the DNS port change, and otherwise every three minutes. If
# the command fails, this script ends, and the unit removes the names that nobody would update.
set -fu
IFS='
'
paths=$1
shift
export LC_ALL=C
poll_s=5
# The number of polls until the next run, if nothing changes. A second run follows each change, because its cause may
# not be complete: the agent installs routes after it saves the roster, and a container takes a moment to start.
idle_polls=36
follow_up_polls=3

seen=nothing
polls_left=0
while sleep "$poll_s"; do
    # The second field is a socket's local address, and the kernel writes port 53 as 0035.
    current=$(
        stat -L -c '%n %i %z' -- $paths 2>/dev/null
        exec grep -Ehos '^ *[0-9]+: [0-9A-F]+:0035' /proc/net/udp /proc/net/udp6
    )
    polls_left=$((polls_left - 1))
    if [ "$current" != "$seen" ]; then
        polls_left=$follow_up_polls
    elif [ "$polls_left" -le 0 ]; then
        polls_left=$idle_polls
    else
        continue
    fi
    seen=$current
    "$@" || exit
done
