# shellcheck shell=sh
# An ordinary user becomes root through `sudo`, but only as far as its rules allow.
echo 'app ALL=(ALL) NOPASSWD: /usr/bin/id, /usr/bin/head' > /etc/sudoers.d/app
chmod 440 /etc/sudoers.d/app
as_app() { setpriv --reuid app --regid app --init-groups "$@"; }
[ "$(as_app sudo -n id -u)" = 0 ]
[ "$(as_app sudo -n -u tests id -un)" = tests ]
[ "$(as_app sudo -n head -c 5 /etc/shadow)" = root: ]
as_app head /etc/shadow && exit 1
as_app sudo -n cat /etc/shadow && exit 1
as_app --no-new-privs sudo -n id && exit 1
true
