# sendmail accepts mails and leaves them in its queue.
mkdir -p "$D/$H.mail/queue"
m4 -D_DIR="$D/$H.mail" testdata/sendmail.mc >"$D/$H.mail/cf"
cd "$D/$H.mail"
exec sendmail -bD -C "$PWD/cf"
