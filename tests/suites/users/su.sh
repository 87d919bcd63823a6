# shellcheck shell=sh
# `su` gives a user its groups and its home, and no way back.
[ "$(su - app -c 'echo "$(id -un):$(id -gn) $PWD"')" = "app:app /home/app" ]
su app -c ': > /home/app/own'
[ "$(stat -c %U:%G /home/app/own)" = app:app ]
su tests -c 'rm -f /home/app/own' && exit 1
su app -c 'ls /root' && exit 1
su app -c 'su root -c true' < /dev/null && exit 1
true
