#!/bin/sh
# Copies a renewed certificate to the replica, because only root can read certbot's folder.
#
#   install -m 755 certbot-hook.sh /etc/letsencrypt/renewal-hooks/deploy/quorate
#   RENEWED_LINEAGE=/etc/letsencrypt/live/a.example /etc/letsencrypt/renewal-hooks/deploy/quorate
#
# The second command copies a certificate that already exists. In quorate.toml:
#
#   [tls]
#   certificate = "/var/lib/quorate/tls/fullchain.pem"
#   key = "/var/lib/quorate/tls/privkey.pem"
#
# A running replica loads the new certificate automatically, within two seconds.
set -eu
to=${QUORATE_TLS:-/var/lib/quorate/tls}
user=${QUORATE_USER:-quorate}
install -d -m 700 -o "$user" "$to"
for file in privkey.pem fullchain.pem; do
    install -m 600 -o "$user" "$RENEWED_LINEAGE/$file" "$to/$file.new"
    mv -f "$to/$file.new" "$to/$file"
done
