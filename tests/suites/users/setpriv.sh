# shellcheck shell=sh
# A capability passes to an ordinary user, and root loses one.
echo secret > closed
chmod 600 closed
as_app() { setpriv --reuid app --regid app --clear-groups "$@"; }
as_app cat closed && exit 1
as_app --inh-caps +dac_override --ambient-caps +dac_override cat closed
chown app closed
setpriv --bounding-set -dac_override cat closed && exit 1
setpriv --bounding-set -chown chown root closed && exit 1
setpriv --no-new-privs setpriv --dump | grep -x 'no_new_privs: 1'
setpriv --dump | grep -x 'no_new_privs: 0'
