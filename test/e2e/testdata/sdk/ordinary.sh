# Ordinary commands, whose output must be the same in a root and in the image's own container. It needs only BusyBox.
# Errors are a part of the output, so it also runs as a user who may not do all of this.
exec 2>&1

id
umask
pwd -P
env | grep -E '^(HOME|PATH|PWD|LANG|FLAVOR|CONDA_PREFIX)=' | sort
grep -E '^(Cap(Prm|Eff|Bnd)|NoNewPrivs|Seccomp):' /proc/self/status
echo reopened >/dev/stderr

ls /
stat -c '%n %A %u:%g %a' / /bin /etc /etc/passwd /root /tmp /var /var/run /run/lock
readlink -f /bin/sh /var/run /tmp/..
cat /etc/resolv.conf
grep db.test /etc/hosts
sed -i s/db/DB/ /etc/hosts 2>/dev/null || echo not replaced
find / -xdev -name passwd | sort
find /srv | sort
tar c /srv 2>/dev/null | tar t | sort

mkdir -p /logs/verifier /mnt/data
echo 'echo evaluated' >/eval.sh && chmod +x /eval.sh && /eval.sh
ln /eval.sh /logs/link && mv /logs /app && stat -c '%n %h' /app/link
cp -a /app /copy && chown -R 70:70 /copy && stat -c '%n %A %u' /copy /copy/link
rm -rf /app /copy /eval.sh
mv /srv /moved && ls /moved && mv /moved /srv

cd /tmp || exit
mkfifo fifo && { echo piped >fifo & cat fifo; wait; }
ln -s /etc/passwd absolute && head -n 1 absolute
touch -d '2020-01-02 03:04:05' old && stat -c '%Y %u:%g %a' old
echo shared >/dev/shm/file && cat /dev/shm/file
head -c 3 /dev/zero | od -c
chroot / true
mount -t tmpfs none /srv 2>/dev/null || echo not mounted
mknod null c 1 3 2>/dev/null || echo no device
