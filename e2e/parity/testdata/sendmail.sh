# sendmail accepts mails and leaves them in its queue. If its packages are only unpacked, SENDMAIL_ROOT names their folder.
mkdir -p "$D/$H.mail/queue"
m4 -D_CF_DIR_="${SENDMAIL_ROOT:-}/usr/share/sendmail/cf/" -D_DIR="$D/$H.mail" testdata/sendmail.mc >"$D/$H.mail/cf"
cd "$D/$H.mail"
exec "${SENDMAIL_ROOT:-}/usr/libexec/sendmail/sendmail" -bD -C "$PWD/cf"
