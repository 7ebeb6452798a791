# PostgreSQL with a table for counters. $INITDB is an empty database cluster, which each server
# copies. The servers have different salts for the passwords.
cd "$D"
bin=$(echo /usr/lib/postgresql/*/bin)
as="setpriv --reuid postgres --regid postgres --clear-groups"
chmod 755 "$D"
if ! [ -e "$H.pg" ]; then
  cp -a "$INITDB" "$H.pg"
  printf '%s\n' "host all postgres all trust" "host all plain all password" "host all app all scram-sha-256" >"$H.pg/pg_hba.conf"
  $as "$bin/postgres" --single -D "$H.pg" postgres >/dev/null <<S
CREATE TABLE counters (name text PRIMARY KEY, n int);
CREATE ROLE app LOGIN PASSWORD 'secret';
CREATE ROLE plain LOGIN PASSWORD 'secret';
GRANT ALL ON counters TO app, plain;
S
fi
rm -f "$H.pg/postmaster.pid"
exec $as "$bin/postgres" -D "$H.pg" -h 0.0.0.0 -c unix_socket_directories= -c max_connections=200 -c fsync=off
