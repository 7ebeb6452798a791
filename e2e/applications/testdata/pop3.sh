# Dovecot for the system's users, who have the same twenty mails at each server.
echo 'disable_plaintext_auth = no' >/etc/dovecot/local.conf
for user in alice bob charlotte; do
	useradd --create-home --base-dir /run $user
	echo $user:secret | chpasswd
	for n in $(seq 20); do
		printf 'From root Thu Jan  1 00:00:00 2026\nTo: %s\n\nMail %d\n\n' $user $n
	done >/var/mail/$user
	sed -i "1a X-IMAPbase: $(date +%s) 0000000000" /var/mail/$user # the mailbox was first opened now
	chown $user: /var/mail/$user
done
exec dovecot -F
