# shellcheck shell=sh
# Debian's Dovecot confines its login process, checks the owners of its sockets, and serves mail.
echo app:secret | chpasswd
dovecot -F &
python3 - << 'END'
import imaplib, time
for _attempt in range(100):
    try:
        server = imaplib.IMAP4("127.0.0.1")
        break
    except OSError:
        time.sleep(0.1)
server.login("app", "secret")
assert server.create("Notes")[0] == "OK"
assert server.append("Notes", None, None, b"Subject: tea\r\n\r\ngreen\r\n")[0] == "OK"
server.select("Notes")
assert b"green" in server.fetch("1", "(RFC822)")[1][0][1]
END
[ "$(stat -c %U:%a /home/app/mail/Notes)" = app:600 ]
doveadm stop
wait
