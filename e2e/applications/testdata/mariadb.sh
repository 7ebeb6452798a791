# MariaDB with an account for each user.
mariadb-install-db --user=root --datadir="$PWD/data" --skip-test-db --innodb-log-file-size=4M >/dev/null
echo "CREATE DATABASE shop;
GRANT ALL ON shop.* TO alice IDENTIFIED BY 'secret', bob IDENTIFIED BY 'secret';" >init.sql
mkdir /run/mysqld
exec mariadbd --user=root --datadir="$PWD/data" --innodb-log-file-size=4M --bind-address=0.0.0.0 --init-file="$PWD/init.sql"
