# The main process of vagus-names.service between updates: `bash wait.sh AGENT_LINK PATHS COMMAND...`.
#
# Runs the command when one of the paths, given one to a line, or the sockets on the DNS port change. It also runs the
# command periodically, and more often while AGENT_LINK is missing. If the command fails, this script ends, and the unit
# removes the names that nobody would update.
#
# While nothing changes, the script uses only builtins, because starting a process costs several times as much as a poll.
set -fu
agent_link=$1
IFS=$'\n'
paths=($2)
shift 2
export LC_ALL=C
poll_s=5
# A second run follows each change, because its cause may not be complete: the agent installs routes after it saves the
# roster, and a container takes a moment to start.
follow_up_s=15
# A running agent saves a peer's new name at once, which changes one of the paths. Otherwise only a run finds the name.
with_agent_s=900
without_agent_s=180
# Bash can only compare the times of two files, so each path that exists has a stamp here with its last known time.
# Without this folder, as with an edited unit, every poll runs stat.
stamps=${RUNTIME_DIRECTORY:-}

stamps_match() {
    local index path stamp
    [[ $stamps ]] || return
    for index in "${!paths[@]}"; do
        path=${paths[index]} stamp=$stamps/$index
        # These tests are also true if only one of the two files exists.
        [[ $path -nt $stamp || $path -ot $stamp ]] && return 1
    done
    return 0
}

renew_stamps() {
    local index
    [[ $stamps ]] || return
    for index in "${!paths[@]}"; do
        touch -r "${paths[index]}" -- "$stamps/$index" || rm -f -- "$stamps/$index"
    done 2>/dev/null
}

read_dns_sockets() {
    local table line lines
    sockets=
    for table in /proc/net/udp /proc/net/udp6; do
        # The kernel may lack IPv6.
        [[ -r $table ]] && mapfile -t lines <"$table" || continue
        for line in "${lines[@]}"; do
            # The kernel writes port 53 as 0035. A local address is followed by the remote address and the state.
            [[ $line == *":0035 "*:????" "??" "* ]] && sockets+="${line%%:0035 *} "
        done
    done
}

# Nothing is ever written to this pipe, so reading it waits until the timeout.
exec {silent}<> <(:)
files=
seen=nothing
due_s=0
waited_s=0
while read -rt "$poll_s" -u "$silent"; (($? > 128)); do
    ((waited_s += poll_s))
    if ! stamps_match; then
        # Renew the stamps first, so that the next poll finds a change that stat has missed.
        renew_stamps
        files=$(stat -L -c '%n %i %y %z' -- "${paths[@]}" 2>/dev/null)
    fi
    read_dns_sockets
    if [[ $files$sockets != "$seen" ]]; then
        due_s=$follow_up_s
    elif ((waited_s >= due_s)) || { ((waited_s >= without_agent_s)) && [[ ! -L $agent_link ]]; }; then
        due_s=$with_agent_s
    else
        continue
    fi
    seen=$files$sockets
    waited_s=0
    "$@" || exit
done
