#!/bin/bash
# PID 1 of a test machine: mounts its file systems and executes systemd. The caller creates the namespaces. Usage:
# boot.sh BASE DIRECTORY NAME
set -euo pipefail

base=$1 directory=$2 name=$3
root=$directory/root
mkdir "$root" "$directory/changes" "$directory/work"
mount -t overlay -o "lowerdir=$base,upperdir=$directory/changes,workdir=$directory/work" overlay "$root"
cd "$root"
echo "$name" >etc/hostname
# As Debian's installer does.
printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$name" >etc/hosts

mount -t proc proc proc
mount --bind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
# Expose only this machine's cgroup subtree, not the host's root.
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=0666,mode=620,gid=5 devpts dev/pts
mount -t tmpfs tmpfs dev/shm
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
for device in null zero full random urandom tty; do
    touch "dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done

mkdir -p run/outside
pivot_root . run/outside
umount --lazy /run/outside
exec env --ignore-environment container=warren-test PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --log-target=null
