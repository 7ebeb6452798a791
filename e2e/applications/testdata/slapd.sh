# OpenLDAP with an entry for each user.
cat >slapd.conf <<END
include /etc/ldap/schema/core.schema
moduleload back_mdb
database mdb
suffix o=example
directory $PWD
access to * by self write by * read
END
{
	printf '%s\n' 'dn: o=example' 'objectClass: organization' ''
	for user in alice bob charlotte; do
		printf '%s\n' "dn: cn=$user,o=example" 'objectClass: person' "sn: $user" 'userPassword: secret' ''
	done
} | slapadd -f slapd.conf
exec slapd -d 0 -f slapd.conf
