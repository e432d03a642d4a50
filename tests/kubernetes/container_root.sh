# Enters a throw-away copy of a Debian root, prints its own PID, and stays until its input ends. It must run in new
# mount and cgroup namespaces.
# Arguments: the root, an empty folder, the cgroup v1 hierarchies ("" for v2), and the folders to share.
set -eu
lower=$1 scratch=$2 hierarchies=$3
shift 3

mount -t tmpfs none "$scratch"
cd "$scratch"
mkdir upper work root
mount -t overlay -o "lowerdir=$lower,upperdir=upper,workdir=work" none root
# Container storage cannot be on an overlay file system, so /var/lib is a tmpfs.
mount -t tmpfs none root/var/lib
for folder in /proc /sys /dev /run "$@"; do
  mkdir -p "root$folder"
  mount --rbind "$folder" "root$folder"
done
mount -t tmpfs none root/dev/shm

cgroups=root/sys/fs/cgroup
if [ -n "$hierarchies" ]; then
  mount -t tmpfs none $cgroups
  for name in $hierarchies; do
    mkdir "$cgroups/${name#name=}"
    mount -t cgroup -o "$name" cgroup "$cgroups/${name#name=}"
  done
else
  # A cgroup can pass controllers to its children only if it has no processes itself.
  mount -t cgroup2 none $cgroups
  mkdir $cgroups/daemons
  echo 0 >$cgroups/daemons/cgroup.procs
  for name in $(cat $cgroups/cgroup.controllers); do echo "+$name" >$cgroups/cgroup.subtree_control; done
fi

# kubelet and dockerd would change machine-wide settings, such as kernel.panic. Make those read-only, and show the values
# that the programs expect in plain files.
for folder in kernel vm fs; do mount -o bind,ro root/proc/sys/$folder root/proc/sys/$folder; done
for entry in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  echo "${entry#*=}" >"${entry##*/}"
  mount --bind "${entry##*/}" "root/proc/sys/${entry%=*}"
done
mount -o remount,bind,ro root/sys

# The packages are only unpacked, so create the files that their scripts would.
cd root
for name in iptables ip6tables; do
  for suffix in "" -save -restore; do ln -sf xtables-nft-multi "usr/sbin/$name$suffix"; done
done
echo root:x:0:0::/root:/bin/sh >etc/passwd
echo root:x:0: >etc/group
echo nameserver 127.0.0.1 >etc/resolv.conf
echo 127.0.0.1 localhost >etc/hosts
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
rm -rf var/run
ln -s /run var/run

mkdir old
pivot_root . old
cd /
hash -r
umount -l old
mount --make-rshared /
echo $$
read -r _
