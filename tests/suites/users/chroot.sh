# shellcheck shell=sh
# Only root changes its root, and owners and modes hold in there.
mkdir jail
for file in /bin/cat /bin/stat $(ldd /bin/stat | grep -o '/[^ ]*'); do
    cp --parents "$file" jail
done
echo inside > jail/note
chown app jail/note
chmod 600 jail/note
[ "$(chroot --userspec "$(id -u app):0" jail /bin/cat /../../note)" = inside ]
[ "$(chroot jail /bin/stat -c %u:%i /note)" = "$(stat -c %u:%i jail/note)" ]
chroot --userspec "$(id -u tests):0" jail /bin/cat /note && exit 1
su app -c '/usr/sbin/chroot jail /bin/cat /note' && exit 1
true
