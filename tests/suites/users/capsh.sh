# shellcheck shell=sh
# Root has Docker's capabilities, and a file can give one to any user.
capsh --has-p=cap_sys_chroot
capsh --has-p=cap_sys_admin && exit 1
capsh --user=app --print | grep -x 'uid=[0-9]*(app) euid=[0-9]*(app)'
capsh --drop=cap_chown -- -c 'capsh --has-b=cap_chown' && exit 1
capsh --secbits=3 -- -c 'capsh --has-p=cap_chown' && exit 1
cp /usr/bin/head reader
su app -c './reader /etc/shadow' && exit 1
setcap cap_dac_override+ep reader
su app -c './reader /etc/shadow'
